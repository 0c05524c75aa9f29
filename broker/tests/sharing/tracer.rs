//! Records the cache lines that marked threads write, in the heap and in statics.
//!
//! During a trace that memory is read-only. A write raises SIGSEGV, whose handler notes the address, opens the page and sets the
//! processor's trap flag. After that one instruction SIGTRAP closes the page again. So a lock is seen as well as a counter.
//!
//! Not traced: buffers of plain bytes, into which the kernel writes; the heap of C libraries; the futures of tasks; and memory that is allocated during the
//! trace. Each traced allocation begins a line, so two objects never share one by chance.

use std::alloc::{GlobalAlloc, Layout, System};
use std::backtrace::Backtrace;
use std::cell::Cell;
use std::ffi::c_void;
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, OnceLock};

use libc::{PROT_READ, PROT_WRITE};

const LINE_BYTES: usize = 64;
const PAGE_BYTES: usize = 4096;
/// Address space only. Nothing in it is freed.
const HEAP_BYTES: usize = 4 << 30;
/// A larger allocation has pages of its own, so that it can be left out of the trace.
const SMALL_BYTES_MAX: usize = 512;
const WRITES_MAX: usize = 1 << 18;
const TRAP_FLAG: i64 = 0x100;

/// The tracer's own state, which is never read-only. All zeros are its initial value.
struct Journal {
    is_tracing: AtomicBool,
    heap_used: AtomicUsize,
    /// The line at whose next write the trace ends with a backtrace.
    watched: AtomicUsize,
    count: AtomicUsize,
    /// The line and the thread of each write.
    writes: [[AtomicUsize; 2]; WRITES_MAX],
}

static LEFT_OUT: Mutex<Vec<Range<usize>>> = Mutex::new(Vec::new());
static WRITER: Mutex<Option<Backtrace>> = Mutex::new(None);

thread_local! {
    /// 0: this thread's writes are not recorded.
    static THREAD: Cell<usize> = const { Cell::new(0) };
    /// The pages that are open for the present instruction.
    static OPEN_PAGES: Cell<[usize; 2]> = const { Cell::new([0; 2]) };
}

unsafe extern "C" {
    static __data_start: u8;
    static _end: u8;
}

/// Takes no lock and allocates nothing, so the allocator and the handlers can call it.
fn abort(reason: &str) -> ! {
    // SAFETY: the pointer and the length are those of one string.
    unsafe { libc::write(libc::STDERR_FILENO, reason.as_ptr().cast(), reason.len()) };
    std::process::abort()
}

/// The journal, and the start of the traced heap.
fn memory() -> (&'static Journal, usize) {
    static START: OnceLock<usize> = OnceLock::new();
    let journal_bytes = size_of::<Journal>().next_multiple_of(PAGE_BYTES);
    let start = *START.get_or_init(|| {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        let bytes = journal_bytes + HEAP_BYTES;
        // SAFETY: a new mapping affects no other memory.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), bytes, PROT_READ | PROT_WRITE, flags, -1, 0) };
        if start == libc::MAP_FAILED { abort("tracer: mmap has failed\n") } else { start as usize }
    });
    // SAFETY: the mapping is zeroed, is never removed, and holds only atomics.
    (unsafe { &*(start as *const Journal) }, start + journal_bytes)
}

fn traced_ranges() -> [Range<usize>; 2] {
    let heap = memory().1;
    let statics = (&raw const __data_start) as usize / PAGE_BYTES * PAGE_BYTES;
    [heap..heap + HEAP_BYTES, statics..((&raw const _end) as usize).next_multiple_of(PAGE_BYTES)]
}

fn set_writable(range: Range<usize>, is_writable: bool) {
    let protection = if is_writable { PROT_READ | PROT_WRITE } else { PROT_READ };
    // SAFETY: the pages stay readable, and `on_fault` lets each write pass.
    if unsafe { libc::mprotect(range.start as *mut c_void, range.len(), protection) } != 0 {
        abort("tracer: mprotect has failed\n");
    }
}

pub struct TracedHeap;

// SAFETY: each traced allocation is a new, aligned part of the mapping. All others are the system allocator's.
unsafe impl GlobalAlloc for TracedHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (journal, heap) = memory();
        if layout.align() == 1 || journal.is_tracing.load(SeqCst) {
            // SAFETY: the caller keeps `alloc`'s contract.
            return unsafe { System.alloc(layout) };
        }
        let align = layout.align().max(if layout.size() > SMALL_BYTES_MAX { PAGE_BYTES } else { LINE_BYTES });
        let bytes = layout.size().next_multiple_of(align) + align - LINE_BYTES;
        let offset = journal.heap_used.fetch_add(bytes, SeqCst);
        if offset + bytes > HEAP_BYTES { std::ptr::null_mut() } else { (heap + offset).next_multiple_of(align) as _ }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        if !traced_ranges()[0].contains(&(pointer as usize)) {
            // SAFETY: the caller keeps `dealloc`'s contract.
            unsafe { System.dealloc(pointer, layout) }
        }
    }
}

fn set_stepping(context: *mut c_void, is_stepping: bool) {
    // SAFETY: the kernel passes the interrupted thread's context to a handler, which may change it.
    let flags = unsafe { &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs[libc::REG_EFL as usize] };
    *flags = if is_stepping { *flags | TRAP_FLAG } else { *flags & !TRAP_FLAG };
}

extern "C" fn on_fault(_: i32, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes the facts of a SIGSEGV.
    let address = unsafe { (*info).si_addr() } as usize;
    if !traced_ranges().iter().any(|range| range.contains(&address)) {
        abort("tracer: a fault outside of the traced memory\n");
    }
    let journal = memory().0;
    let page = address / PAGE_BYTES * PAGE_BYTES;
    set_writable(page..page + PAGE_BYTES, true);
    if !journal.is_tracing.load(SeqCst) {
        return;
    }
    if let thread @ 1.. = THREAD.get() {
        let line = line_of(address);
        if journal.watched.compare_exchange(line, 0, SeqCst, SeqCst).is_ok() {
            stop();
            // The thread was interrupted at a write to the traced memory, so it is not inside the system's allocator.
            *WRITER.lock().expect("no panic") = Some(Backtrace::force_capture());
            return;
        }
        if let Some([noted_line, noted_thread]) = journal.writes.get(journal.count.fetch_add(1, SeqCst)) {
            noted_line.store(line, SeqCst);
            noted_thread.store(thread, SeqCst);
        }
    }
    OPEN_PAGES.set([page, OPEN_PAGES.get()[0]]);
    set_stepping(context, true);
}

extern "C" fn on_step(_: i32, _: *mut libc::siginfo_t, context: *mut c_void) {
    for page in OPEN_PAGES.take() {
        if page != 0 && memory().0.is_tracing.load(SeqCst) {
            set_writable(page..page + PAGE_BYTES, false);
        }
    }
    set_stepping(context, false);
}

pub fn line_of(address: usize) -> usize {
    address / LINE_BYTES * LINE_BYTES
}

/// From now on, the calling thread's writes are recorded.
pub fn mark_thread() {
    static THREADS: AtomicUsize = AtomicUsize::new(1);
    THREAD.set(THREADS.fetch_add(1, SeqCst));
}

/// Leaves a large allocation out of later traces. Each traced write takes some tens of microseconds.
pub fn leave_out<T: ?Sized>(allocation: &T) {
    let start = std::ptr::from_ref(allocation).addr();
    let bytes = size_of_val(allocation);
    if bytes > SMALL_BYTES_MAX && traced_ranges()[0].contains(&start) {
        LEFT_OUT.lock().expect("no panic").push(start..start + bytes.next_multiple_of(PAGE_BYTES));
    }
}

pub fn start() {
    type Handler = extern "C" fn(i32, *mut libc::siginfo_t, *mut c_void);
    for (signal, handler) in [(libc::SIGSEGV, on_fault as Handler), (libc::SIGTRAP, on_step as Handler)] {
        // SAFETY: zeros are an empty action, and the handler has the signature that SA_SIGINFO demands.
        let result = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER;
            libc::sigaction(signal, &raw const action, std::ptr::null_mut())
        };
        assert_eq!(result, 0);
    }
    let journal = memory().0;
    journal.count.store(0, SeqCst);
    journal.is_tracing.store(true, SeqCst);
    traced_ranges().into_iter().for_each(|range| set_writable(range, false));
    LEFT_OUT.lock().expect("no panic").iter().for_each(|range| set_writable(range.clone(), true));
}

pub fn stop() {
    memory().0.is_tracing.store(false, SeqCst);
    traced_ranges().into_iter().for_each(|range| set_writable(range, true));
}

/// The line and the thread of each write since the last call. One that is being noted at this moment may be missing or older.
pub fn take_writes() -> Vec<(usize, usize)> {
    let journal = memory().0;
    let writes = journal.writes.get(..journal.count.swap(0, SeqCst)).expect("room for all writes");
    writes.iter().map(|[line, thread]| (line.load(SeqCst), thread.load(SeqCst))).collect()
}

/// The innermost functions that write to a line first during `work`.
pub async fn writer_of(line: usize, work: impl Future<Output = ()>) -> String {
    memory().0.watched.store(line, SeqCst);
    start();
    work.await;
    stop();
    memory().0.watched.store(0, SeqCst);
    let text = WRITER.lock().expect("no panic").take().map(|writer| writer.to_string()).unwrap_or_default();
    let functions = text.lines().filter_map(|line| Some(line.split_once(": ")?.1));
    let is_telling = |name: &&str| {
        let name = name.trim_start_matches('<');
        !["sharing::tracer", "core::", "std::", "alloc::", "unknown"].iter().any(|start| name.starts_with(start))
    };
    Vec::from_iter(functions.filter(is_telling).take(6)).join("\n    in ")
}
