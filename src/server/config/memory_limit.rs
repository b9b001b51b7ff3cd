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
        let (mount, file) = match controllers {
            "" => ("sys/fs/cgroup", "memory.max"),
            "memory" => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => return None,
        };
        let files = Path::new(group).ancestors().map(|group| root.join(mount).join(group).join(file));
        files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
    };
    groups.lines().filter_map(limit_of).min()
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
        assert_eq!(limit("nonsense", &[]), None);
    }
}
