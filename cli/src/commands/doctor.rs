//! `odradek doctor` finds the config files and prints the diagnosis. The checks themselves are in the crate
//! `odradek-doctor`.

mod client;
mod metadata;
mod quorum;
mod route;

use std::path::{Path, PathBuf};

use odradek_client::error::{ClientError, ErrorKind};
use odradek_common::config::Properties;
use odradek_common::fs::Fs;
use odradek_common::security::NodeKind;
use odradek_doctor::{Diagnosis, ExpectedLoad, Finding, NodeFile, PassedCheck, Severity, Wording};
use odradek_terminal::output::{self, OutputFormat, Page, Table, counted};
use serde::Serialize;

use super::Context;
use super::storage::{is_controller, read_properties, read_roles};
use crate::args::doctor::{DoctorArgs, DoctorCommand};

const CONFIG_DIR: &str = "/etc/odradek";
/// The schema version of the JSON output.
const REPORT_VERSION: u32 = 1;
const WORDING: Wording =
    Wording { quote: output::quote, bytes: output::bytes, span: odradek_client::text::units::span };

#[derive(Serialize)]
struct DoctorReport<'a> {
    version: u32,
    healthy: bool,
    errors: usize,
    warnings: usize,
    findings: &'a [Finding],
    passed: &'a [PassedCheck],
}

/// The result of the checks, with the summary for the first line of the output.
struct Examination {
    diagnosis: Diagnosis,
    /// A short text that names what was checked, or the step that failed.
    summary: String,
    /// Determines the exit code if the checks fail.
    failure: ErrorKind,
}

pub async fn execute(context: &Context, mut args: DoctorArgs) -> Result<(), ClientError> {
    let Examination { diagnosis, summary, failure } = match args.command.take() {
        None => Box::pin(examine_machine(context, &args)).await?,
        Some(_)
            if !(args.config.is_empty() && args.set.is_empty()) || args.partitions.or(args.connections).is_some() =>
        {
            return Err(ClientError::usage(
                "`doctor client` takes no settings of nodes; give a client's with --command-config FILE",
            ));
        }
        Some(DoctorCommand::Client(client)) => Box::pin(client::examine(context, &client)).await?,
    };

    let [errors, warnings] = [Severity::Error, Severity::Warning].map(|severity| diagnosis.count(severity));
    let Diagnosis { findings, passed, .. } = &diagnosis;
    let report = DoctorReport { version: REPORT_VERSION, healthy: errors == 0, errors, warnings, findings, passed };
    let format = context.output;
    output::print_verdict(format, &report, |report| match format {
        OutputFormat::Tsv => table(report).into(),
        _ => page(report, &summary, args.verbose),
    })?;
    if errors > 0 || args.strict && warnings > 0 { Err(ClientError::new(failure, "")) } else { Ok(()) }
}

async fn examine_machine(context: &Context, args: &DoctorArgs) -> Result<Examination, ClientError> {
    let global = &context.options;
    if global.bootstrap.is_some()
        || global.admin.is_some()
        || global.profile.is_some()
        || global.command_config.is_some()
    {
        return Err(ClientError::usage(
            "`odradek doctor` checks this machine; for a cluster, use `odradek doctor client`",
        ));
    }

    Properties::load("", "", &args.set).map_err(|error| ClientError::usage(error.to_string()))?;
    let fs = &*context.world.fs;
    let files = match args.config.as_slice() {
        [] => installed_files(fs, Path::new(CONFIG_DIR), &args.set),
        paths => {
            let firsts = paths.iter().enumerate().filter(|(place, path)| !paths[..*place].contains(path));
            firsts.flat_map(|(_, path)| read_file(fs, path.clone(), &args.set)).collect()
        }
    };
    if files.is_empty() && !args.set.is_empty() {
        return Err(ClientError::usage(format!("--set needs a config, and {CONFIG_DIR} has none; add --config FILE")));
    }

    let hint = if files.is_empty() {
        format!("; no config in {CONFIG_DIR}, and none given by --config")
    } else {
        String::new()
    };
    let load = ExpectedLoad { partitions: args.partitions, connections: args.connections };
    let mut facts = odradek_doctor::gather(files, load, global.timeout);
    for (file, config) in facts.running_controllers() {
        facts.add_quorum(file, quorum::ask(&context.world, &config, global.timeout).await);
    }
    for controller in facts.used_controllers() {
        let (image, found) = Box::pin(metadata::read(&context.world, &controller, global.timeout)).await;
        facts.add_metadata(controller.file, image.as_ref(), found);
    }
    let checked = [vec!["this machine".to_owned()], facts.node_names()].concat().join(", ");
    let diagnosis = odradek_doctor::judge(&facts, WORDING);
    Ok(Examination { diagnosis, summary: format!("checked {checked}{hint}"), failure: ErrorKind::Failed })
}

/// Reads a node's config file. The file of a combined node is split into a controller and a broker, in that order, as
/// `odradek container` splits it.
fn read_file(fs: &dyn Fs, path: PathBuf, sets: &[String]) -> Vec<NodeFile> {
    let file = |properties: Properties| {
        let kind = if is_controller(&properties) { NodeKind::Controller } else { NodeKind::Broker };
        NodeFile { path: path.clone(), content: Ok((kind, properties)) }
    };
    match read_roles(fs, &path, sets) {
        Ok(parts) => parts.into_iter().map(file).collect(),
        Err(error) => vec![NodeFile { path: path.clone(), content: Err(error.into()) }],
    }
}

/// Reads the nodes' `.properties` files in `dir`, and skips those of clients and of the console.
fn installed_files(fs: &dyn Fs, dir: &Path, sets: &[String]) -> Vec<NodeFile> {
    let entries = match fs.read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return vec![NodeFile { path: dir.to_owned(), content: Err(error.into()) }],
    };
    let is_of_node = |name: &String| match read_properties(fs, &dir.join(name), &[]) {
        Ok(properties) => ["node.id", "broker.id", "process.roles"].iter().any(|name| properties.get(name).is_some()),
        Err(_) => ["broker", "controller", "server"].iter().any(|role| name.starts_with(role)),
    };
    let names = entries.into_iter().map(|entry| entry.name).filter(|name| name.ends_with(".properties"));
    names.filter(is_of_node).flat_map(|name| read_file(fs, dir.join(name), sets)).collect()
}

fn page(report: &DoctorReport<'_>, summary: &str, is_verbose: bool) -> Page {
    let counts = [(report.errors, "error"), (report.warnings, "warning")];
    let counts: Vec<_> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(*count, noun)).collect();
    let verdict = if counts.is_empty() { "no fault".to_owned() } else { counts.join(", ") };
    let findings = report.findings.iter().flat_map(|finding| {
        let Finding { severity, check, subject, problem, consequence, remedy } = finding;
        // Do not repeat the subject. The config loader's error messages already begin with the file name.
        let subject = if problem.starts_with(subject.as_str()) { String::new() } else { format!("{subject}: ") };
        [
            format!("{} [{check}] {subject}{problem}", severity.name()),
            format!("  effect: {consequence}"),
            format!("  remedy: {remedy}"),
        ]
    });
    let passed = if is_verbose { report.passed.iter() } else { [].iter() };
    let passed = passed.map(|PassedCheck { area, subject, detail }| format!("ok [{area}] {subject}: {detail}"));
    Page::of(format!("{verdict}: {summary}")).lines(findings).lines(passed)
}

fn table(report: &DoctorReport<'_>) -> Table {
    let rows = report.findings.iter().map(|Finding { severity, check, subject, problem, consequence, remedy }| {
        [severity.name(), check, subject, problem, consequence, remedy].map(str::to_owned)
    });
    Table::new(&["SEVERITY", "CHECK", "SUBJECT", "PROBLEM", "EFFECT", "REMEDY"], rows)
}

#[cfg(test)]
mod tests {
    use odradek_common::fs::RealFs;

    use super::*;

    #[test]
    fn only_files_of_nodes_are_taken_from_the_directory() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in [
            ("a.properties", "node.id=1"),
            ("broker.properties", "\0"),
            ("broker.properties.dpkg-old", "node.id=1"),
            ("client.properties", "bootstrap.servers=a:1"),
            ("other.properties", "\0"),
        ] {
            std::fs::write(dir.path().join(name), text).expect("written");
        }
        let files = installed_files(&RealFs, dir.path(), &["node.id=2".to_owned()]);
        let found: Vec<_> = files.iter().map(|file| (file.path.clone(), file.content.is_ok())).collect();
        assert_eq!(found, [(dir.path().join("a.properties"), true), (dir.path().join("broker.properties"), false)]);
        assert!(installed_files(&RealFs, &dir.path().join("absent"), &[]).is_empty());
    }
}
