//! Third-party HTTP clients: curl, aioquic, curl_cffi, openapi-python-client and Chromium.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::browser::Browser;
use crate::deployment::Cluster;
use crate::lab::TestLab;
use crate::program::{Place, eventually, is_installed};

#[track_caller]
pub(crate) fn output(program: &str, arguments: &[&str]) -> String {
    let ran = Command::new(program).args(arguments).env("no_proxy", "*").output().unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8(ran.stdout).unwrap()
}

#[test]
#[ignore = "runs in .ci/full"]
fn python_speaks_http3_on_the_node_port() {
    let imports = "import aioquic, curl_cffi, openapi_spec_validator";
    if is_installed(&["python3", "-c", imports], "pip install -r tests/system/http/requirements.txt") {
        let cluster = Cluster::start(1, "");
        let port = cluster.addresses[0].rsplit(':').next().unwrap();
        let line =
            format!("tests/system/http/http3_clients.py {port} {} @ops.ca @ops.pem @ops.key", cluster.token);
        cluster.with_words(&line, |words| output("python3", words));
        assert_eq!(cluster.run("get fruit").ok().out, "apple\n");
        let stop = format!("{line} {}", cluster.nodes[0].child.id());
        cluster.with_words(&stop, |words| output("python3", words));
    }
}

#[test]
fn python_examples_in_the_readme_and_the_manual_use_quic() {
    if !is_installed(&["python3", "-c", "import curl_cffi"], "pip install curl_cffi") {
        return;
    }
    let place = Place::new();
    for page in [include_str!("../../../README.md"), include_str!("../../../docs/applications/http.md")] {
        let example = page.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
        let script = place.write("fruit.py", format!("{example}print(db.get('/metrics').text)\n").as_bytes());
        let printed = place.run(&["lab", "--nodes", "1", "--exec", &format!("python3 {script}")]).ok().out;
        assert!(
            printed.starts_with("apple\n") && printed.contains(r#"{code="200",protocol="h3"} 2"#),
            "{printed}"
        );
    }
}

#[test]
fn client_generated_from_the_openapi_document_reads_and_writes() {
    let import = ["python3", "-c", "import openapi_python_client"];
    if is_installed(&import, "pip install -r tests/system/http/requirements.txt") {
        let cluster = Cluster::start(1, "");
        let (url, token) = (cluster.http(0).url, &cluster.token);
        let line = format!("tests/system/http/generated_client.py {url} {token} @");
        cluster.with_words(&line, |words| output("python3", words));
    }
}

#[test]
fn curl_speaks_tls_with_the_role_of_its_certificate() {
    if is_installed(&["curl", "--version"], "apt install curl") {
        let cluster = Cluster::start(1, "");
        cluster.local("cert client --authority @old --name viewer --role reader --out @.");
        let curl = |options: &str| {
            let line =
                format!("-sS --cacert @ops.ca {options} https://{}/v1/keys/k", cluster.address(0, "https"));
            cluster.with_words(&line, |words| output("curl", words))
        };
        assert!(curl("--cert @ops.pem --key @ops.key -X PUT -d apple").contains("committed"));
        assert!(curl("--cert @viewer.pem --key @viewer.key -X DELETE").contains("forbidden"));
        assert!(curl("").contains("unauthorized"));
        assert_eq!(curl(&format!("--oauth2-bearer {}", cluster.token)), "apple");
    }
}

/// Runs the commands in `docs/applications/http.md` and compares their output with the page. `…` matches anything.
#[test]
fn curl_prints_what_the_manual_shows() {
    if !is_installed(&["curl", "--version"], "apt install curl") {
        return;
    }
    let manual = include_str!("../../../docs/applications/http.md");
    let blocks: String =
        manual.split("```console").skip(1).map(|rest| rest.split("\n```").next().unwrap()).collect();
    let steps: Vec<(&str, &str)> =
        blocks.split("\n$ ").skip(1).map(|step| step.split_once('\n').unwrap_or((step, ""))).collect();
    let lab = TestLab::start(3);
    let variables = lab.command("http").ok().out;
    let ready = r#"for node in $N1 $N2; do curl -fs --retry 60 --retry-all-errors --oauth2-bearer $TOKEN $node/v1/keys; done >&2"#;
    let commands = Vec::from_iter(steps.iter().map(|(command, _)| *command)).join("\nprintf '\\0'\n");
    let printed = output("sh", &["-c", &format!("{variables}\n{ready}\n{commands}")]);
    assert!(steps.len() > 10 && printed.split('\0').count() == steps.len());
    for ((command, shown), printed) in steps.iter().zip(printed.split('\0')) {
        let rest = shown.split('…').try_fold(printed, |rest, part| Some(rest.split_once(part)?.1));
        assert!(rest.is_some_and(|rest| rest.trim().is_empty()), "{command}\n{printed}");
    }
}

#[test]
fn page_of_another_origin_writes_and_watches_over_http3() {
    let cluster = Cluster::start(1, "");
    let (page, node, token) = (cluster.http(0).url, &cluster.addresses[0], &cluster.token);
    cluster.write("n1.toml", &format!("http.origins = ['{page}']"));
    let pem =
        x509_parser::pem::parse_x509_pem(&std::fs::read(cluster.place.path("n1.pem")).unwrap()).unwrap().1;
    let pin = STANDARD
        .encode(ring::digest::digest(&ring::digest::SHA256, pem.parse_x509().unwrap().public_key().raw));
    let flags =
        [format!("--origin-to-force-quic-on={node}"), format!("--ignore-certificate-errors-spki-list={pin}")];
    let Some(browser) = Browser::start_with(&[&flags[0], &flags[1]]) else { return };
    eventually("the origin is allowed", || cluster.nodes[0].log().contains("http.origins"));
    browser.open(&format!("{page}/health"));
    let seen = browser.evaluate(&format!(
        "(async () => {{
            const events = new EventSource('https://{node}/v1/watch?access_token={token}');
            const next = name => new Promise(resolve => events.addEventListener(name, resolve));
            await next('checkpoint');
            const [change, headers] = [next('change'), {{Authorization: 'Bearer {token}'}}];
            await fetch('https://{node}/v1/keys/grüße', {{method: 'PUT', headers, body: 'süß'}});
            const read = await fetch('https://{node}/v1/keys/grüße', {{headers}});
            return [JSON.parse((await change).data).key, await read.text(), read.headers.has('etag')];
        }})()"
    ));
    assert_eq!(seen, json!(["grüße", "süß", true]));
    cluster.http(0).get("/metrics").is(200, r#"code="200",protocol="h3""#);
}
