//! The `odradek-console` program. Everything is in the library, which a new commit does not compile again.

fn main() -> std::process::ExitCode {
    odradek_node::version::set_commit(odradek_commit::commit!());
    odradek_node::security::sasl::kerberos::apply_java_options();
    odradek_console::run()
}
