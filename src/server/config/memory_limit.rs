//! Finds the memory limit of the process's control group, as set by a container runtime or by systemd.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

/// The limit in bytes. It is read once, so that reloading the configuration does not change any defaults.
pub(super) static MEMORY_LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| read(Path::new("/")));

/// The lowest limit of the group and its ancestors. A container may see its own group as the root of the hierarchy.
fn read(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, names) = match controllers {
            // Above `memory.high`, the kernel throttles a process until it all but stops.
            "" => ("sys/fs/cgroup", ["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", ["memory.limit_in_bytes", "memory.stat"])
            }
            _ => return None,
        };
        let files = Path::new(group)
            .ancestors()
            .flat_map(|group| names.map(|name| root.join(mount).join(group).join(name)));
        files.filter_map(|file| limit_in(&fs::read_to_string(file).ok()?)).min()
    };
    groups.lines().filter_map(limit_of).min()
}

/// `memory.stat` has a line that includes the ancestors that a container cannot see. Other files hold one number.
fn limit_in(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    line.unwrap_or(text).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let files = files.iter().map(|(path, text)| (format!("sys/fs/cgroup/{path}"), *text));
        for (path, text) in files.chain([("proc/self/cgroup".to_owned(), groups)]) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
        }
        read(root.path())
    }

    #[test]
    fn limit_is_found_in_both_versions_of_control_groups() {
        assert_eq!(limit("0::/\n", &[("memory.max", "536870912\n")]), Some(512 << 20));
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        let nested = [("a/memory.max", "5\n"), ("a/b/memory.max", "7\n"), ("other/memory.max", "1\n")];
        assert_eq!(limit("0::/a/b/c\n", &nested), Some(5));
        let version_1 = "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n0::/\n";
        assert_eq!(limit(version_1, &[("memory/memory.limit_in_bytes", "9\n")]), Some(9));
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "max\n"), ("a/memory.high", "6\n")]), Some(6));
        let hidden_parent = [
            ("memory/memory.limit_in_bytes", "9\n"),
            ("memory/memory.stat", "rss 1\nhierarchical_memory_limit 8\n"),
        ];
        assert_eq!(limit("4:cpu,memory:/ecs/task\n", &hidden_parent), Some(8));
        assert_eq!(limit("nonsense", &[]), None);
    }
}
