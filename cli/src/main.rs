//! The `odradek` program; everything is in the library.

/// The allocator of the servers, because `odradek dev` and `odradek container` run them in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    odradek_node::version::set_commit(odradek_commit::commit!());
    odradek_node::security::sasl::kerberos::apply_java_options();
    odradek_cli::run(std::env::args_os().collect())
}
