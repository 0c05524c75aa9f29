//! The kernel's calls that report which pages of a file are in the page cache, without reading missing ones.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// The number of the system call, for which `libc` has no constant yet. Architectures with the common table have the same.
const CACHESTAT: libc::c_long = 451;

/// The size of a huge page where pages have 4 KiB, and of the largest folio of the page cache there.
pub const FOLIO_BYTES: u64 = 2 << 20;

/// Structures of the kernel.
#[repr(C)]
struct PageRange {
    offset: u64,
    len: u64,
}

#[repr(C)]
#[derive(Default)]
pub(super) struct PageCounts {
    /// Includes the pages that are still being read.
    pub cached: u64,
    pub dirty: u64,
    pub written_back: u64,
    pub evicted: u64,
    pub recently_evicted: u64,
}

/// The kernel's page size: 4 KiB on x86-64, and 4, 16 or 64 KiB on AArch64.
pub(super) fn page_bytes() -> u64 {
    rustix::param::page_size() as u64
}

/// Counts the pages of a range that is not empty (`cachestat`, since Linux 6.5). The counts are always 0 on overlayfs, whose pages
/// belong to a file of the layer below.
pub(super) fn count(file: &File, offset: u64, len: u64) -> io::Result<PageCounts> {
    let range = PageRange { offset, len };
    let mut counts = PageCounts::default();
    // SAFETY: the descriptor is open. Both structures have the kernel's layout and outlive the call, which reads one and
    // writes the other.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(CACHESTAT, file.as_raw_fd(), &raw const range, &raw mut counts, 0u32) };
    if result == 0 { Ok(counts) } else { Err(io::Error::last_os_error()) }
}

/// Whether the kernel has `cachestat`, and no filter of system calls refuses it.
pub fn has_cachestat() -> bool {
    // SAFETY: the kernel refuses the descriptor before it reads the null pointers.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(CACHESTAT, -1, 0usize, 0usize, 0u32) };
    result < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::EBADF)
}

/// The number of bytes at the start of a range, which is not empty, whose pages are completely read (`mincore`). This takes
/// three system calls, but no lock of the file, and it works on overlayfs. For a file that this process neither owns nor may
/// write, the kernel reports all pages.
#[allow(unsafe_code)]
pub(super) fn ready_bytes(file: &File, offset: u64, len: usize) -> io::Result<usize> {
    let page = page_bytes() as usize;
    let before = (offset % page as u64) as usize;
    let start = libc::off_t::try_from(offset - before as u64).map_err(io::Error::other)?;
    let mut states = vec![0u8; (before + len).div_ceil(page)];
    // SAFETY: the mapping is new, is never accessed, and is removed here. `states` has a byte for each of its pages.
    unsafe {
        let mapping =
            libc::mmap(std::ptr::null_mut(), before + len, libc::PROT_NONE, libc::MAP_SHARED, file.as_raw_fd(), start);
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let failure = (libc::mincore(mapping, before + len, states.as_mut_ptr()) != 0).then(io::Error::last_os_error);
        libc::munmap(mapping, before + len);
        failure.map_or(Ok(()), Err)?;
    }
    let ready = states.iter().take_while(|state| *state & 1 == 1).count();
    Ok((ready * page).saturating_sub(before).min(len))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn unread_pages_are_not_cached_and_a_check_does_not_load_them() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(16 << 20).expect("a hole");
        file.write_all_at(&[7; 5000], 100).expect("written");
        assert_eq!(ready_bytes(&file, 100, 5000).expect("mapped"), 5000);
        for _ in 0..2 {
            assert_eq!(count(&file, 8 << 20, 1 << 20).unwrap_or_default().cached, 0);
            assert_eq!(ready_bytes(&file, (8 << 20) + 1, 1 << 20).expect("mapped"), 0);
            assert!((5000..8 << 20).contains(&ready_bytes(&file, 100, 8 << 20).expect("mapped")), "some of it");
        }
    }
}
