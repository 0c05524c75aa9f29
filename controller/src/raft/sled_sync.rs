//! Makes each write of sled durable before sled relies on it.
//!
//! sled calls `sync_file_range` after a write, which syncs neither file sizes nor disk caches. It then notes the write as stable in the
//! next segment's header, and reuses the segments that the write has replaced. If a power cut keeps these later steps without the
//! write, sled's recovery drops acknowledged entries. A sync after the whole group comes too late.
//!
//! sled has no option for another call, and hides its descriptor. So this module defines the function, and the linker prefers it to
//! the C library's.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// sled's default, which its `conf` stores. sled fills its file in segments of this size, and no write spans two of them.
pub(super) const SEGMENT_BYTES: u64 = 512 * 1024;

// The program `odradek` contains a broker too, whose write-back must not become a sync.
const _: () = assert!(odradek_common::fs::WRITE_BACK_BYTES > SEGMENT_BYTES);

static IS_IN_USE: AtomicBool = AtomicBool::new(false);

/// Whether sled's calls arrive here, so that its flush is durable.
pub(super) fn is_in_use() -> bool {
    IS_IN_USE.load(Relaxed)
}

/// `fdatasync` for a range that may be sled's. Other architectures differ in the arguments of the system call.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(fd: libc::c_int, offset: i64, length: i64, flags: libc::c_uint) -> libc::c_int {
    if length > SEGMENT_BYTES.cast_signed() {
        // SAFETY: the call takes no pointer.
        return unsafe { libc::syscall(libc::SYS_sync_file_range, fd, offset, length, flags) } as libc::c_int;
    }
    IS_IN_USE.store(true, Relaxed);
    // SAFETY: the call takes no pointer.
    unsafe { libc::fdatasync(fd) }
}
