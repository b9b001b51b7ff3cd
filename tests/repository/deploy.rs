//! Checks that the example configuration in `deploy/` loads, and states the real defaults.

use std::fs;
use std::path::PathBuf;

use starling::server::config::{LogFormat, Settings};

fn deploy_file(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("deploy").join(file)
}

/// The example with every commented-out default (`#name = value`) uncommented.
fn with_defaults_uncommented(example: &str) -> String {
    let uncommented = |line: &str| {
        let named = line.strip_prefix('#').filter(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()));
        format!("{}\n", named.unwrap_or(line))
    };
    example.lines().map(uncommented).collect()
}

#[test]
fn example_configuration_loads_and_comments_state_the_defaults() {
    let dir = tempfile::tempdir().unwrap();
    let full = dir.path().join("full.toml");
    fs::write(
        &full,
        with_defaults_uncommented(&fs::read_to_string(deploy_file("node.example.toml")).unwrap()),
    )
    .unwrap();
    let (example, full) =
        (Settings::load(&deploy_file("node.example.toml")).unwrap(), Settings::load(&full).unwrap());

    // Every setting is in the example, except those without a default. The debug output
    // lists all fields of all tables.
    let shown = format!("{full:#?}");
    let unset: Vec<&str> = shown.lines().filter(|line| line.ends_with(": None,")).map(str::trim).collect();
    assert_eq!(
        unset,
        [
            "ca",
            "cert",
            "key",
            "listen",
            "listen_tls",
            "listen_metrics",
            "tokens",
            "listen",
            "listen_tls",
            "prefix"
        ]
        .map(|name| format!("{name}: None,"))
    );
    let defaults = shown.lines().filter(|line| line.contains(": Some(")).count()
        - format!("{example:#?}").lines().filter(|line| line.contains(": Some(")).count();
    assert!(defaults > 20, "only {defaults} defaults are in comments: this test would prove little");

    // `status` must compare every setting in these tables across nodes.
    let config = full.clone().resolve().unwrap();
    let (live, at_start) = (config.live_settings(), config.start_settings());
    let tables: toml::Table = fs::read_to_string(dir.path().join("full.toml")).unwrap().parse().unwrap();
    for (table, settings) in tables.iter().filter_map(|(name, value)| Some((name, value.as_table()?))) {
        for name in settings.keys().map(|name| format!("{table}.{name}")) {
            assert_ne!(live.contains_key(&name), at_start.contains_key(&name), "{name}");
        }
    }

    // Uncommenting the defaults changes nothing, except that it makes the repair rates a cap.
    let (mut example, full) = (example.resolve().unwrap(), full.resolve().unwrap());
    assert_eq!(std::mem::replace(&mut example.node.antientropy.idle_speedup, 1), 8);
    assert_eq!(format!("{example:#?}"), format!("{full:#?}"));
    assert_eq!(example.node.name.as_str(), "n1");
    assert_eq!((example.node.seeds.len(), example.node.found), (2, Some(3)));
    assert_eq!(example.log.format, LogFormat::Text);
    assert!(!example.faults);
}

#[test]
fn unknown_setting_error_lists_the_known_ones() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    let text = fs::read_to_string(deploy_file("node.example.toml")).unwrap();
    fs::write(&path, text.replace("found = 3", "founds = 3")).unwrap();
    let error = Settings::load(&path).unwrap_err().to_string();
    assert!(error.contains("founds") && error.contains("`found`") && error.contains("node.toml"), "{error}");
}

#[test]
fn kubernetes_manifests_serve_keys_only_with_tls_and_in_order() {
    let read = |file| fs::read_to_string(deploy_file(file)).unwrap();
    let (cluster, sidecar) = (read("kubernetes.yaml"), read("redis-sidecar.yaml"));
    let settings = cluster.split_once("node.toml: |").unwrap().1.split_once("---").unwrap().0;
    let Settings { http, redis, .. } = toml::from_str(settings).unwrap();
    assert_eq!((http.listen, redis.listen), (None, None));
    assert!(cluster.contains("--metrics=[::]:7480") && !cluster.contains("--http="));
    assert!(sidecar.contains("--no-auth,") && !sidecar.contains("--pipelines"));
}
