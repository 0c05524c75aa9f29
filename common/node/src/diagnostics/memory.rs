//! The memory of this process: the kernel's settings for it, and the release of what is no longer used.

use std::ops::Range;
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

/// Unmaps the pages of the program's file, many of which only the start has needed. They stay in the page cache, and a page that is
/// used again is mapped again.
#[allow(unsafe_code)]
pub(crate) fn unmap_program() -> std::io::Result<()> {
    let program = std::fs::read_link("/proc/self/exe")?;
    let smaps = std::fs::read("/proc/self/smaps")?;
    for pages in unchanged_mappings(&String::from_utf8_lossy(&smaps), &program.to_string_lossy()) {
        // SAFETY: the mapping is read-only and has no page of its own, so the file has the same bytes.
        unsafe { libc::madvise(pages.start as *mut libc::c_void, pages.len(), libc::MADV_DONTNEED) };
    }
    Ok(())
}

/// The read-only mappings of a file that neither the loader nor a debugger has written to. A written page is anonymous, or
/// has been swapped out. The kernel lists `Swap` after `Anonymous`.
fn unchanged_mappings(smaps: &str, path: &str) -> Vec<Range<usize>> {
    let address = |text| usize::from_str_radix(text, 16).ok();
    let mut found = Vec::new();
    let mut mapping = None;
    for line in smaps.lines() {
        let mut fields = line.split_ascii_whitespace();
        let (Some(first), Some(second)) = (fields.next(), fields.next()) else { continue };
        if let Some((start, end)) = first.split_once('-') {
            let is_wanted = !second.contains('w') && line.ends_with(path);
            mapping = if is_wanted { address(start).zip(address(end)) } else { None };
        } else if matches!(first, "Anonymous:" | "Swap:") && second != "0" {
            mapping = None;
        } else if first == "Swap:" {
            found.extend(mapping.take().map(|(start, end)| start..end));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_that_the_file_can_restore_are_unmapped() {
        let mappings = [
            ("1000-3000 r--p 00000000 fe:00 7   /opt/my kafka/broker", 0),
            ("3000-9000 r-xp 00002000 fe:00 7   /opt/my kafka/broker", 0),
            ("9000-a000 r--p 00008000 fe:00 7   /opt/my kafka/broker", 4),
            ("a000-b000 rw-p 00009000 fe:00 7   /opt/my kafka/broker", 0),
            ("b000-c000 r--p 00000000 00:00 0", 0),
            ("c000-d000 r-xp 00000000 fe:00 8   /lib/libc.so.6", 0),
        ];
        let smaps =
            mappings.map(|(heading, own)| format!("{heading}\nRss:  4 kB\nAnonymous:  {own} kB\nSwap:  0 kB\n"));
        assert_eq!(unchanged_mappings(&smaps.concat(), "/opt/my kafka/broker"), [0x1000..0x3000, 0x3000..0x9000]);
        let swapped = smaps[0].replace("Swap:  0", "Swap:  4");
        assert!(unchanged_mappings(&swapped, "/opt/my kafka/broker").is_empty());
    }
}
