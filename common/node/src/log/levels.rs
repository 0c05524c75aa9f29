//! Log levels. `RUST_LOG` sets them at startup, and operators can change them per logger at runtime (KIP-412). A logger
//! is a module path. A level applies to all loggers that begin with its name, and the longest name takes precedence.
//!
//! A directive of `RUST_LOG` that is malformed or matches no logger silences nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use anyhow::Context as _;
use parking_lot::Mutex;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, Registry, reload};

use super::LineLayer;

/// The logger whose level applies to all loggers that have no level of their own and inherit none from a parent.
pub const ROOT: &str = "root";

/// The libraries that log, with their default levels when the root level is INFO.
const LIBRARIES: [(&str, LevelFilter); 7] = [
    ("h2", LevelFilter::WARN),
    ("hyper", LevelFilter::WARN),
    ("hyper_util", LevelFilter::WARN),
    ("openraft", LevelFilter::ERROR),
    ("sled", LevelFilter::WARN),
    ("tonic", LevelFilter::WARN),
    ("tower", LevelFilter::WARN),
];

/// Loggers whose modules were split off into other crates, with their current module paths. These loggers keep their
/// old names, because `kafka-configs` can only set loggers that the broker lists.
const SPLIT_OFF: [(&str, &str); 7] = [
    ("odradek_broker::coordinators", "odradek_broker_services::coordinators"),
    ("odradek_broker::dead_letters", "odradek_broker_services::dead_letters"),
    ("odradek_broker::lifecycle", "odradek_broker_services::lifecycle"),
    ("odradek_broker::metadata", "odradek_broker_services::metadata"),
    ("odradek_broker::schema_registry", "odradek_broker_services::schema_registry"),
    ("odradek_broker::replica", "odradek_broker_replica"),
    ("odradek_broker::share", "odradek_broker_services::share"),
];

static LEVELS: OnceLock<LogLevels> = OnceLock::new();

/// The module paths of this binary: one newline-separated list for each role that it runs.
static MODULES: OnceLock<&[&str]> = OnceLock::new();

struct LogLevels {
    filter: reload::Handle<EnvFilter, Registry>,
    directives: Mutex<Directives>,
}

/// A change of a logger's level.
#[derive(Clone, Debug)]
pub struct LevelChange {
    pub logger: String,
    /// The new level, or `None` to make the logger inherit its parent's level.
    pub level: Option<LevelFilter>,
}

/// Returns the value of `RUST_LOG`.
pub(super) fn of_environment() -> String {
    std::env::var_os(EnvFilter::DEFAULT_ENV).unwrap_or_default().to_string_lossy().into_owned()
}

/// Installs the global `tracing` subscriber. `root` is the default level, unless `directives` set one.
pub(super) fn install(layer: LineLayer, directives: &str, root: LevelFilter) {
    let directives = Directives::parse(directives, root);
    let (filter, handle) = reload::Layer::new(EnvFilter::new(directives.text()));
    if tracing_subscriber::registry().with(layer.with_filter(filter)).try_init().is_ok() {
        let _ = LEVELS.set(LogLevels { filter: handle, directives: Mutex::new(directives) });
    }
}

/// Registers this binary's modules as loggers, because `kafka-configs` can only change loggers that the broker lists.
/// `modules` has one newline-separated list per role. Also warns about `RUST_LOG` directives that have no effect. Call
/// this once, after logging has started.
pub fn declare_loggers(modules: &'static [&'static str]) {
    let Some(levels) = LEVELS.get() else { return };
    let _ = MODULES.set(modules);
    let ignored = levels.directives.lock().take_ignored();
    for directive in ignored {
        tracing::warn!(
            event = "logging.directive_ignored",
            directive,
            remedy = "write LEVEL or LOGGER=LEVEL, such as RUST_LOG=info,odradek_node=debug",
            "a part of RUST_LOG names no level or no logger of this program"
        );
    }
}

/// Parses the name of a level as Kafka writes it: FATAL (which is ERROR here), ERROR, WARN, INFO, DEBUG or TRACE.
pub fn level(name: &str) -> Option<LevelFilter> {
    Some(match name {
        "FATAL" | "ERROR" => LevelFilter::ERROR,
        "WARN" => LevelFilter::WARN,
        "INFO" => LevelFilter::INFO,
        "DEBUG" => LevelFilter::DEBUG,
        "TRACE" => LevelFilter::TRACE,
        _ => return None,
    })
}

/// Converts a logger name, which Kafka's tools write with dots, to a path with `::`.
pub(super) fn path(logger: &str) -> String {
    logger.replace('.', "::")
}

/// Returns the logger name for a module path. The two differ only for the modules in `SPLIT_OFF`.
pub(super) fn logger_of(module: &'static str) -> &'static str {
    let split_off = SPLIT_OFF.iter().find_map(|(logger, path)| Some((*logger, module.strip_prefix(path)?)));
    let Some((logger, rest)) = split_off else { return module };
    modules().find(|listed| listed.strip_prefix(logger) == Some(rest)).unwrap_or(module)
}

/// Returns the module path that the `tracing` filter must match for a logger.
fn module_of(logger: &str) -> String {
    let split_off = SPLIT_OFF.iter().find_map(|(name, path)| Some([*path, logger.strip_prefix(name)?].concat()));
    split_off.unwrap_or_else(|| logger.to_owned())
}

/// Returns true if `name` is a logger whose level can be set.
pub fn is_logger(name: &str) -> bool {
    is_known(name) || LEVELS.get().is_some_and(|levels| levels.directives.lock().levels.contains_key(name))
}

/// Lists `root`, the modules of this binary, its libraries, and any other logger with its own level, each with its
/// effective level.
pub fn loggers() -> Vec<(String, &'static str)> {
    let Some(levels) = LEVELS.get() else { return Vec::new() };
    let directives = levels.directives.lock();
    let mut names: BTreeSet<&str> = modules().chain(LIBRARIES.map(|(name, _)| name)).collect();
    names.extend(directives.levels.keys().map(String::as_str));
    names.into_iter().map(|name| (name.to_owned(), level_name(directives.effective(name)))).collect()
}

/// Changes log levels until the process exits.
///
/// # Errors
///
/// Fails if this process has not started logging, or the new filter cannot be installed.
pub fn set_levels(changes: Vec<LevelChange>) -> anyhow::Result<()> {
    let levels = LEVELS.get().context("this process has no log levels to change")?;

    // Log before taking the lock, which logging also takes, and before a new level can suppress this line.
    for LevelChange { logger, level } in &changes {
        let name = level.map_or("that of its parent", level_name);
        tracing::info!(event = "logging.level_changed", "the level of {logger} is set to {name}");
    }

    let mut directives = levels.directives.lock();
    let mut wanted = directives.clone();
    for LevelChange { logger, level } in changes {
        match level {
            Some(level) => drop(wanted.levels.insert(logger, level)),
            None => drop(wanted.levels.remove(&logger)),
        }
    }
    wanted.levels.entry(ROOT.to_owned()).or_insert(LevelFilter::INFO);

    levels.filter.reload(EnvFilter::try_new(wanted.text())?)?;
    *directives = wanted;
    Ok(())
}

/// Returns true if the logger's effective level is DEBUG or TRACE.
pub(super) fn is_verbose(logger: &str) -> bool {
    LEVELS.get().is_some_and(|levels| levels.directives.lock().effective(logger) > LevelFilter::INFO)
}

fn modules() -> impl Iterator<Item = &'static str> {
    MODULES.get().copied().unwrap_or_default().iter().flat_map(|modules| modules.lines())
}

/// Returns true if `name` is the root logger, a module of this binary, or a path in a library that logs. `odradek` also
/// counts, because the filter matches prefixes.
fn is_known(name: &str) -> bool {
    let is_of_library = is_path(name) && LIBRARIES.iter().any(|(library, _)| name.split("::").next() == Some(library));
    name == ROOT || name == "odradek" || is_of_library || modules().any(|module| module == name)
}

fn is_path(name: &str) -> bool {
    name.split("::")
        .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_'))
}

fn level_name(level: LevelFilter) -> &'static str {
    level.into_level().map_or("OFF", |level| level.as_str())
}

#[derive(Clone, Default)]
struct Directives {
    /// The level of each logger that has its own. Invariant: contains `root`.
    levels: BTreeMap<String, LevelFilter>,
    /// Directives for `tracing` spans, which are passed to the filter unchanged.
    spans: Vec<String>,
    malformed: Vec<String>,
}

impl Directives {
    fn parse(text: &str, root: LevelFilter) -> Self {
        let mut directives = Self::default();
        for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
            let (logger, level) = match directive.split_once('=') {
                Some((logger, level)) => (logger.trim(), level.trim()),
                None if directive.parse::<LevelFilter>().is_ok() => (ROOT, directive),
                None => (directive, "trace"),
            };
            let logger = &path(logger);

            // `LevelFilter` would also parse a digit or an empty string as a level, so those are excluded.
            match level.parse().ok().filter(|_| level.len() > 1 && is_path(logger)) {
                Some(level) => drop(directives.levels.insert(logger.to_owned(), level)),
                None if logger.contains('[') && directive.parse::<Directive>().is_ok() => {
                    directives.spans.push(directive.to_owned());
                }
                None => directives.malformed.push(directive.to_owned()),
            }
        }

        let root = *directives.levels.entry(ROOT.to_owned()).or_insert(root);
        for (library, level) in LIBRARIES.into_iter().filter(|_| root <= LevelFilter::INFO) {
            directives.levels.entry(library.to_owned()).or_insert(level.min(root));
        }
        directives
    }

    /// Removes and returns the directives that are malformed or match no logger.
    fn take_ignored(&mut self) -> Vec<String> {
        let matches = |name: &str| is_known(name) || modules().any(|module| module.starts_with(name));
        let unknown = self.levels.extract_if(.., |name, _| !matches(name)).map(|(name, _)| name);
        self.malformed.drain(..).chain(unknown).collect()
    }

    /// Returns the level of the longest configured prefix of `logger`, which is the level that the filter applies.
    fn effective(&self, logger: &str) -> LevelFilter {
        let prefix = self.levels.iter().rfind(|(name, _)| logger.starts_with(*name));
        prefix.map_or(self.levels[ROOT], |(_, level)| *level)
    }

    fn text(&self) -> String {
        let level = |(logger, level): (&String, &LevelFilter)| match logger.as_str() {
            ROOT => level.to_string(),
            logger => format!("{}={level}", module_of(logger)),
        };
        self.levels.iter().map(level).chain(self.spans.iter().cloned()).collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_directive_is_reported_and_changes_no_other_logger() {
        for typo in
            ["inof", "warning", "odradek_brokr=debug", "odradek_broker=dbug", "odradek_broker=", "=", "0", "a b"]
        {
            let mut directives = Directives::parse(&format!("{typo},sled=debug"), LevelFilter::INFO);
            assert!(EnvFilter::try_new(directives.text()).is_ok(), "{typo}");
            assert_eq!(directives.effective("odradek_broker::replica"), LevelFilter::INFO, "{typo}");
            assert_eq!(directives.effective("sled"), LevelFilter::DEBUG, "{typo}");
            assert_eq!(directives.take_ignored().len(), 1, "{typo}");
        }
    }

    #[test]
    fn a_logger_keeps_its_name_in_a_crate_of_its_own() {
        let text = Directives::parse("odradek_broker.replica.maintenance=debug", LevelFilter::INFO).text();
        assert!(text.contains(",odradek_broker_replica::maintenance=debug,"), "{text}");
    }

    #[test]
    fn a_logger_inherits_from_its_nearest_parent() {
        let directives = Directives::parse("WARN, a=info,a.b=trace,a[span]=debug", LevelFilter::INFO);
        let levels = ["other", "a::c", "a::b::c", "openraft"].map(|logger| level_name(directives.effective(logger)));
        assert_eq!(levels, ["WARN", "INFO", "TRACE", "ERROR"]);
        assert!(directives.text().ends_with(",a[span]=debug"));
        assert!(is_logger("root") && is_logger("openraft::core"));
        assert!(!is_logger("org.apache.kafka") && !is_logger("openraft::a=info,x") && level("LOUD").is_none());
    }
}
