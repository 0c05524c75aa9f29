//! Chooses the log directory of a node whose config names none: the one on the volume that its service mounts.
//!
//! Each image keeps its data in another place. A node that wrote beside the mounted volume would lose all topics when its container
//! is recreated.

use std::path::Path;

use odradek_common::meta_properties::FILE_NAME;

/// The directory of Apache's and Confluent's images, which is a volume of this one.
const DATA_DIR: &str = "/var/lib/kafka/data";
const BITNAMIS_DIR: &str = "/bitnami/kafka/data";
const BITNAMIS_VOLUMES: [&str; 3] = ["/bitnami", "/bitnami/kafka", BITNAMIS_DIR];
/// wurstmeister's image appends the host name, which changes with each new container.
const WURSTMEISTERS_DIR: &str = "/kafka/kafka-logs";
const WURSTMEISTERS_VOLUMES: [&str; 2] = ["/kafka", WURSTMEISTERS_DIR];

/// The mounts of this process, as `proc_mounts(5)` defines them.
pub fn table() -> String {
    String::from_utf8_lossy(&std::fs::read("/proc/self/mounts").unwrap_or_default()).into_owned()
}

pub fn is_formatted(dir: &str) -> bool {
    Path::new(dir).join(FILE_NAME).exists()
}

/// Returns the directory, and a warning if a mounted volume stays unused.
pub fn log_dir(
    table: &str,
    names_zookeeper: bool,
    is_formatted: impl Fn(&str) -> bool,
) -> (&'static str, Option<String>) {
    let writable: Vec<&str> = table.lines().filter_map(writable_mount_point).collect();
    let has = |volumes: &[&str]| volumes.iter().any(|volume| writable.contains(volume));
    // wurstmeister's image needs ZooKeeper. Without it, /kafka is a mount for something else, unless a node has used it.
    let other = if has(&BITNAMIS_VOLUMES) {
        BITNAMIS_DIR
    } else if has(&WURSTMEISTERS_VOLUMES) && (names_zookeeper || is_formatted(WURSTMEISTERS_DIR)) {
        WURSTMEISTERS_DIR
    } else {
        return (DATA_DIR, None);
    };
    if !is_formatted(DATA_DIR) {
        return (other, None);
    }
    // Releases up to 0.4.0 always wrote here.
    let warning = format!(
        "{other} is not used, because this node's data is in {DATA_DIR}: mount a named volume there, or stop the node and \
         move the data"
    );
    (DATA_DIR, Some(warning))
}

fn writable_mount_point(line: &str) -> Option<&str> {
    let mut fields = line.split(' ');
    let point = fields.nth(1)?;
    fields.nth(1)?.split(',').any(|option| option == "rw").then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_goes_to_the_mounted_volume_unless_it_is_elsewhere_already() {
        for (point, options, names_zookeeper, formatted, expected, warns) in [
            ("/bitnami", "rw,relatime", false, "", BITNAMIS_DIR, false),
            ("/bitnami/kafka", "rw", true, BITNAMIS_DIR, BITNAMIS_DIR, false),
            ("/bitnami/kafka", "rw", false, DATA_DIR, DATA_DIR, true),
            ("/bitnami/kafka", "ro", false, "", DATA_DIR, false),
            ("/bitnami/kafka/config/certs", "rw", false, "", DATA_DIR, false),
            ("/kafka", "rw", true, "", WURSTMEISTERS_DIR, false),
            ("/kafka", "rw", false, "", DATA_DIR, false),
            ("/kafka", "rw", false, WURSTMEISTERS_DIR, WURSTMEISTERS_DIR, false),
        ] {
            let table = format!("overlay / overlay rw 0 0\n/dev/sda1 {point} ext4 {options} 0 0\n");
            let (dir, warning) = log_dir(&table, names_zookeeper, |dir| dir == formatted);
            assert_eq!((dir, warning.is_some()), (expected, warns), "{table}");
        }
    }
}
