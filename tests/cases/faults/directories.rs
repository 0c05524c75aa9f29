//! Operators change a broker's data directories by hand, and no acknowledged record is lost. The broker stops last and starts
//! first, so the other replicas would copy any loss from it.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use odradek_tests::client::{Client, NewTopic};
use odradek_tests::disk::copy;
use odradek_tests::{Cluster, Spec};

use crate::values;

const LIMIT: Duration = Duration::from_secs(30);
/// Records before and after the copies are made.
const HALF: usize = 50;

/// Where things are, for one row's topic.
struct PartitionPaths {
    /// The partition's directory.
    own: PathBuf,
    /// The log directory that the partition is in, and the other one.
    home: PathBuf,
    other: PathBuf,
    /// Outside of all log directories.
    away: PathBuf,
}

type DirectoryAction = fn(&PartitionPaths) -> anyhow::Result<()>;

struct DirectoryCase {
    topic: &'static str,
    /// Done while the broker runs, with half of the records written.
    running: DirectoryAction,
    /// Done after the stop.
    stopped: DirectoryAction,
    /// Words of the broker's log, beside the directory's path.
    said: &'static str,
    /// Something is kept as `-stray`, under a name that begins like this.
    aside: Option<&'static str>,
    /// Whether the replica serves again.
    is_back: bool,
}

fn nothing(_: &PartitionPaths) -> anyhow::Result<()> {
    Ok(())
}

/// The partition's directory with another beginning, as `backup-0`.
fn renamed(place: &PartitionPaths) -> PathBuf {
    place.home.join("backup-0")
}

const ROW: DirectoryCase =
    DirectoryCase { topic: "", running: nothing, stopped: nothing, said: "", aside: None, is_back: true };

fn rows() -> Vec<DirectoryCase> {
    vec![
        DirectoryCase {
            topic: "copied",
            running: |place| copy(&place.own, &renamed(place)),
            said: "belongs to no topic of this broker",
            aside: Some("backup-0."),
            ..ROW
        },
        DirectoryCase {
            topic: "twice",
            running: |place| copy(&place.own, &place.other),
            said: "is a copy: metadata has the partition in",
            aside: Some("twice-0."),
            ..ROW
        },
        DirectoryCase {
            topic: "restored",
            running: |place| copy(&place.own, &place.away),
            stopped: |place| {
                fs::remove_dir_all(&place.own)?;
                copy(&place.away.join("restored-0"), &place.home)
            },
            said: "records are missing from it",
            ..ROW
        },
        DirectoryCase {
            topic: "removed",
            stopped: |place| Ok(fs::remove_dir_all(&place.own)?),
            said: "records are missing from it",
            ..ROW
        },
        DirectoryCase {
            topic: "renamed",
            stopped: |place| Ok(fs::rename(&place.own, place.home.join("renamed-0.old"))?),
            said: "is not a partition's directory: leaving it alone",
            ..ROW
        },
        DirectoryCase {
            topic: "moved",
            stopped: |place| Ok(fs::rename(&place.own, place.other.join("moved-0"))?),
            said: "before: all of it is checked",
            ..ROW
        },
        DirectoryCase {
            topic: "half-copied",
            stopped: |place| {
                let segment = fs::OpenOptions::new().write(true).open(place.own.join(format!("{:020}.log", 0)))?;
                Ok(segment.set_len(segment.metadata()?.len() / 3)?)
            },
            said: "records are missing from it",
            ..ROW
        },
        DirectoryCase {
            topic: "emptied",
            stopped: |place| {
                fs::remove_dir_all(&place.own)?;
                Ok(fs::create_dir(&place.own)?)
            },
            said: "records are missing from it",
            ..ROW
        },
        DirectoryCase {
            topic: "linked",
            stopped: |place| {
                copy(&place.own, &place.away)?;
                fs::remove_dir_all(&place.own)?;
                Ok(symlink(place.away.join("linked-0"), &place.own)?)
            },
            ..ROW
        },
        DirectoryCase {
            topic: "unmounted",
            stopped: |place| {
                fs::remove_dir_all(&place.own)?;
                Ok(symlink(place.away.join("nowhere"), &place.own)?)
            },
            said: "is a link to a directory that is missing: mount it",
            is_back: false,
            ..ROW
        },
        DirectoryCase {
            topic: "file",
            stopped: |place| {
                fs::remove_dir_all(&place.own)?;
                Ok(fs::write(&place.own, "no directory")?)
            },
            said: "is a file and not a partition directory: it is kept as",
            aside: Some("file-0."),
            ..ROW
        },
        DirectoryCase {
            topic: "unnamed",
            stopped: |place| Ok(fs::remove_file(place.own.join("partition.metadata"))?),
            ..ROW
        },
        DirectoryCase {
            topic: "misnamed",
            stopped: |place| Ok(fs::write(place.own.join("partition.metadata"), "version: 0\ntopic_id: ")?),
            ..ROW
        },
        DirectoryCase {
            topic: "edited",
            stopped: |place| {
                fs::write(place.home.join("meta.properties~"), "node.id=7")?;
                fs::write(place.own.join("partition.metadata.swp"), "of an editor")?;
                copy(&place.own, &place.home.join("edited-00"))
            },
            said: "is not a partition's directory: leaving it alone",
            ..ROW
        },
    ]
}

fn set_dirs(cluster: &Cluster, dirs: &[&Path]) -> anyhow::Result<()> {
    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    let mut config = fs::OpenOptions::new().append(true).open(cluster.broker(1).config())?;
    Ok(writeln!(config, "log.dirs={}", dirs.join(","))?)
}

/// Broker 1 stops last, and starts first.
fn stop_all(cluster: &Cluster) -> anyhow::Result<()> {
    [3, 2, 1].iter().try_for_each(|id| cluster.broker(*id).stop().map(drop))
}

fn start_all(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.broker(1).start()?;
    cluster.wait_served()?;
    cluster.start_all()?;
    cluster.wait_served()
}

/// The partition has so many records, and these replicas have them.
fn check(client: &mut Client, topic: &str, partition: i32, isr: &[i32], count: usize) -> anyhow::Result<()> {
    let what = || format!("{topic}-{partition}");
    client.wait_isr(topic, partition, isr).with_context(what)?;
    let found = client.read_all(topic, partition, 0).with_context(what)?.len();
    ensure!(found == count, "{}: {found} of {count} records are there", what());
    Ok(())
}

#[test]
fn whatever_is_done_to_directories_by_hand_nothing_acknowledged_is_lost() {
    Spec::new(1, 3).set("min.insync.replicas", 2).run(|cluster| {
        let first = cluster.broker(1).data();
        let second = cluster.scratch("second")?;
        cluster.broker(1).stop()?;
        set_dirs(cluster, &[&first, &second])?;
        cluster.broker(1).start()?;
        cluster.wait_served()?;
        let rows = rows();
        let mut client = cluster.client();
        client.limit = LIMIT;
        for row in &rows {
            client.create_topic(&NewTopic::assigned(row.topic, &[&[1, 2, 3]]))?;
            client.produce(row.topic, 0, &values("first", HALF, 100))?;
        }
        let mut places = Vec::new();
        for row in &rows {
            let name = format!("{}-0", row.topic);
            let is_first = first.join(&name).exists();
            let (home, other) = if is_first { (&first, &second) } else { (&second, &first) };
            let away = cluster.scratch(&format!("away-{}", row.topic))?;
            let place = PartitionPaths { own: home.join(&name), home: home.clone(), other: other.clone(), away };
            (row.running)(&place).with_context(|| row.topic)?;
            client.produce(row.topic, 0, &values("second", HALF, 100))?;
            places.push(place);
        }
        stop_all(cluster)?;
        for (row, place) in rows.iter().zip(&places) {
            (row.stopped)(place).with_context(|| row.topic)?;
        }
        start_all(cluster)?;
        for (row, place) in rows.iter().zip(&places) {
            let isr: &[i32] = if row.is_back { &[1, 2, 3] } else { &[2, 3] };
            check(&mut client, row.topic, 0, isr, 2 * HALF)?;
            let log = cluster.broker(1).log_text();
            let is_said =
                |line: &str| line.contains(row.said) && (line.contains(row.topic) || line.contains("backup-0"));
            ensure!(row.said.is_empty() || log.lines().any(is_said), "`{}`: nothing says `{}`", row.topic, row.said);
            let Some(begin) = row.aside else { continue };
            let kept = [&place.home, &place.other].into_iter().flat_map(fs::read_dir).flatten().flatten();
            let mut kept = kept.filter_map(|entry| entry.file_name().into_string().ok());
            ensure!(
                kept.any(|name| name.starts_with(begin) && name.ends_with("-stray")),
                "`{}` is set aside",
                row.topic
            );
        }
        while_it_runs(cluster, &mut client, &first, &second)?;
        refusals(cluster, &first, &second)?;
        one_directory_is_omitted(cluster, &mut client, &first, &second)
    });
}

/// Directories that are taken from under a broker that leads. It may go on with what it has open, and the next start finds
/// what is there.
fn while_it_runs(cluster: &Cluster, client: &mut Client, first: &Path, second: &Path) -> anyhow::Result<()> {
    let acts: [(&str, DirectoryAction); 4] = [
        ("removed-live", |place| Ok(fs::remove_dir_all(&place.own)?)),
        ("renamed-live", |place| Ok(fs::rename(&place.own, place.home.join("renamed-live-0.old"))?)),
        ("moved-live", |place| Ok(fs::rename(&place.own, place.other.join("moved-live-0"))?)),
        ("replaced-live", |place| {
            copy(&place.own, &place.away)?;
            fs::remove_dir_all(&place.own)?;
            copy(&place.away.join("replaced-live-0"), &place.home)
        }),
    ];
    for (topic, act) in acts {
        client.create_topic(&NewTopic::assigned(topic, &[&[1, 2, 3]]))?;
        client.produce(topic, 0, &values("first", HALF, 100))?;
        let name = format!("{topic}-0");
        let (home, other) = if first.join(&name).exists() { (first, second) } else { (second, first) };
        let away = cluster.scratch(&format!("away-{topic}"))?;
        act(&PartitionPaths { own: home.join(&name), home: home.to_owned(), other: other.to_owned(), away })?;
        client.produce(topic, 0, &values("second", HALF, 100))?;
    }
    stop_all(cluster)?;
    start_all(cluster)?;
    acts.iter().try_for_each(|(topic, _)| check(client, topic, 0, &[1, 2, 3], 2 * HALF))
}

/// What concerns a whole log directory refuses the start, with the path and the remedy.
fn refusals(cluster: &Cluster, first: &Path, second: &Path) -> anyhow::Result<()> {
    let broker = cluster.broker(1);
    broker.stop()?;
    let third = cluster.scratch("copies")?.join("third");
    copy(second, &third)?;
    let kept = second.join("meta.kept");
    let meta = second.join("meta.properties");
    let all: &[&Path] = &[first, second];
    let more: &[&Path] = &[first, second, &third];
    for (what, dirs, said) in [
        ("", more, "have the same directory.id: one is a copy of the other"),
        ("missing", all, "there are logs but no meta.properties: restore the file"),
        ("node.id=", all, "meta.properties"),
    ] {
        set_dirs(cluster, dirs)?;
        fs::rename(&meta, &kept)?;
        match what {
            "" => copy(&kept, &meta)?,
            "missing" => {}
            text => fs::write(&meta, text)?,
        }
        let before = broker.log_text().len();
        broker.start()?;
        ensure!(!broker.wait_exit(LIMIT)?.success(), "`{what}` is refused");
        let log = broker.log_text();
        let is_said =
            log[before..].lines().any(|line| line.contains(said) && line.contains(&second.display().to_string()));
        ensure!(is_said, "`{what}`: nothing says `{said}` of {}", second.display());
        fs::rename(&kept, &meta)?;
    }
    set_dirs(cluster, all)?;
    broker.start()?;
    cluster.wait_served()
}

/// A config that omits one of the directories. What others have is copied from them; what nobody else has stays out of reach,
/// and is there again with the directory.
fn one_directory_is_omitted(cluster: &Cluster, client: &mut Client, first: &Path, second: &Path) -> anyhow::Result<()> {
    const PARTITIONS: i32 = 12;
    let kinds: [(&str, &[i32]); 2] = [("shared", &[1, 2, 3]), ("single", &[1])];
    for (topic, replicas) in kinds {
        client.create_topic(&NewTopic::assigned(topic, &[replicas; PARTITIONS as usize]))?;
        for partition in 0..PARTITIONS {
            client.produce(topic, partition, &values("all", HALF, 100))?;
        }
    }
    let is_omitted = |topic: &str, partition: i32| second.join(format!("{topic}-{partition}")).exists();
    for (topic, _) in kinds {
        ensure!((0..PARTITIONS).any(|partition| is_omitted(topic, partition)), "some of `{topic}` is in the directory");
    }
    stop_all(cluster)?;
    set_dirs(cluster, &[first])?;
    start_all(cluster)?;
    for partition in 0..PARTITIONS {
        check(client, "shared", partition, &[1, 2, 3], HALF)?;
        if !is_omitted("single", partition) {
            check(client, "single", partition, &[1], HALF)?;
        }
    }
    let said = "which is not in log.dirs: add that directory again";
    ensure!(cluster.broker(1).log_text().contains(said), "nothing says `{said}`");
    stop_all(cluster)?;
    set_dirs(cluster, &[first, second])?;
    start_all(cluster)?;
    for ((topic, replicas), partition) in kinds.into_iter().flat_map(|kind| (0..PARTITIONS).map(move |at| (kind, at))) {
        check(client, topic, partition, replicas, HALF)?;
    }
    Ok(())
}
