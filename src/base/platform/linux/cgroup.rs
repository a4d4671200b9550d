//! The memory limit that cgroups impose on this process, under cgroup v1 and v2.
//!
//! A limit may be set on the process's own cgroup or on any ancestor, such as a systemd slice. A container with a cgroup namespace of its
//! own cannot see those of its ancestors.

use std::path::{Component, Path};

/// A cgroup hierarchy that can hold the memory controller.
struct Hierarchy {
    /// The type of its file system.
    fs_type: &'static str,
    /// Its name in `/proc/self/cgroup`.
    controller: &'static str,
    usual_mount_point: &'static str,
    limit_files: &'static [&'static str],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        fs_type: "cgroup2",
        controller: "",
        usual_mount_point: "/sys/fs/cgroup",
        // Above `memory.high` a process is throttled almost to a halt.
        limit_files: &["memory.max", "memory.high"],
    },
    Hierarchy {
        fs_type: "cgroup",
        controller: "memory",
        usual_mount_point: "/sys/fs/cgroup/memory",
        limit_files: &["memory.limit_in_bytes"],
    },
];

/// Returns the lowest limit in bytes, if there is one. `read` returns the content of a file.
pub(crate) fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mountinfo = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let mut limits: Vec<u64> = Vec::new();
    for hierarchy in &HIERARCHIES {
        let own = Path::new(hierarchy.own_cgroup(&cgroups).unwrap_or("/"));
        let mounts = mountinfo.lines().filter_map(|line| hierarchy.mount(line));
        for (root, mount_point) in mounts.chain([("/", hierarchy.usual_mount_point)]) {
            // For a cgroup outside the mounted subtree, only the limit of the mount's root can be read.
            let below = own.strip_prefix(root).ok();
            let below = below.filter(|path| path.components().all(|it| it != Component::ParentDir));
            for cgroup in below.unwrap_or(Path::new("")).ancestors() {
                let directory = Path::new(mount_point).join(cgroup);
                let texts = hierarchy.limit_files.iter().filter_map(|it| read(&directory.join(it)));
                limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
            }
        }
    }
    limits.into_iter().min()
}

impl Hierarchy {
    /// Finds the path in lines of the form `id:controller,…:path`.
    fn own_cgroup<'a>(&self, cgroups: &'a str) -> Option<&'a str> {
        cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == self.controller).then_some(path)
        })
    }

    /// Returns the root and the mount point, if this line of `mountinfo` mounts the hierarchy. See proc(5).
    fn mount<'a>(&self, line: &'a str) -> Option<(&'a str, &'a str)> {
        let (mount, file_system) = line.split_once(" - ")?;
        let (mut mount, mut file_system) = (mount.split(' '), file_system.split(' '));
        let (fs_type, options) = (file_system.next()?, file_system.nth(1)?);
        let has_controller =
            self.controller.is_empty() || options.split(',').any(|name| name == self.controller);
        (fs_type == self.fs_type && has_controller).then_some((mount.nth(3)?, mount.next()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        memory_limit(|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, content)| format!("{content}\n"))
        })
    }

    #[test]
    fn v2_uses_the_lowest_limit_of_all_ancestors() {
        let service = [
            ("/proc/self/cgroup", "0::/system.slice/conure-db.service"),
            ("/sys/fs/cgroup/system.slice/conure-db.service/memory.max", "max"),
            ("/sys/fs/cgroup/system.slice/conure-db.service/memory.high", "3000"),
            ("/sys/fs/cgroup/system.slice/memory.max", "2000"),
            ("/sys/fs/cgroup/user.slice/memory.max", "1000"),
        ];
        assert_eq!(limit(&service), Some(2000));
        assert_eq!(limit(&service[..3]), Some(3000));
        assert_eq!(limit(&service[..2]), None);
        assert_eq!(limit(&[("/sys/fs/cgroup/memory.max", "500")]), Some(500));
    }

    #[test]
    fn v1_follows_the_mount_of_a_container() {
        let container = [
            ("/proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/docker/a1/app\n0::/"),
            ("/proc/self/mountinfo", "36 35 0:30 /docker/a1 /cg/mem ro - cgroup cgroup rw,memory"),
            ("/cg/mem/memory.limit_in_bytes", "2000"),
            ("/cg/mem/app/memory.limit_in_bytes", "1000"),
        ];
        assert_eq!(limit(&container), Some(1000));
        assert_eq!(limit(&container[..3]), Some(2000));
        assert_eq!(limit(&[("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500")]), Some(500));
    }
}
