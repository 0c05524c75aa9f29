//! The `odradek-console` binary. All logic is in the library, so that a new commit hash recompiles only this file.

fn main() -> std::process::ExitCode {
    // Each request has a thread, and glibc would keep the large buffers that each of them has freed. With a fixed
    // threshold, it returns them to the operating system.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code)]
    // SAFETY: the call takes no pointers, and no other thread runs yet.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
    odradek_node::version::set_commit(odradek_commit::commit!());
    odradek_node::security::sasl::kerberos::apply_java_options();
    odradek_console::run()
}
