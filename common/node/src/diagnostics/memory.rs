//! The memory of this process: the kernel's settings for it, and the release of what is no longer used.

use std::sync::OnceLock;

static HEAP_RELEASE: OnceLock<fn()> = OnceLock::new();

/// Keeps the kernel from backing this process with huge pages. With them, each region that is touched at all counts 2 MiB, and
/// a process that uses a few MiB is charged with tens. Memory that was allocated before this call is not affected; the
/// allocator is built so that it does not request huge pages then either.
///
/// # Errors
/// The kernel does not support the request. The process then uses more memory, and works as usual.
pub fn refuse_huge_pages() -> std::io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(true)?)
}

/// Names the function by which the program's allocator returns free memory to the kernel, including the calling thread's own.
pub fn set_heap_release(release: fn()) {
    let _ = HEAP_RELEASE.set(release);
}

/// The allocator returns free memory only in the course of later allocations, which an idle thread does not make.
pub(crate) fn release_heap() {
    HEAP_RELEASE.get().inspect(|release| release());
}
