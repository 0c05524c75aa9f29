//! Replaces the kernel's randomness in this process: `getrandom` reads from a generator of the calling thread, which
//! [`on_seeded_thread`] seeds. Hash tables (`RandomState`) and the crates that use `rand` draw from it, so two runs of one
//! seed are identical. For the same reason the kernel's clocks show the simulated time on such a thread.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    /// The state of SplitMix64. 0: the thread is not seeded, and uses the kernel's randomness.
    static STATE: Cell<u64> = const { Cell::new(0) };
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(crate) fn set_time(elapsed: Duration) {
    ELAPSED.set(elapsed);
}

fn next() -> u64 {
    STATE.with(|state| {
        let mut rng = odradek_common::rng::SplitMix64::new(state.get());
        let value = odradek_common::rng::Rng::next_u64(&mut rng);
        // SplitMix64 advances its state by this constant.
        state.set(state.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        value
    })
}

/// Runs `work` on a new thread, with all randomness from `seed`. The thread is new because the keys of hash tables are
/// drawn once per thread. Panics if `work` panics.
pub fn on_seeded_thread<T: Send + 'static>(seed: u64, work: impl FnOnce() -> T + Send + 'static) -> T {
    let thread = std::thread::Builder::new().name(format!("seed-{seed}")).stack_size(16 << 20).spawn(move || {
        STATE.with(|state| state.set(seed.wrapping_mul(2).wrapping_add(1)));
        work()
    });
    match thread.expect("the kernel gives a thread").join() {
        Ok(value) => value,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// The C library's `getrandom`, which the standard library and the `getrandom` crate call.
///
/// # Safety
/// `buffer` points to `len` writable bytes, as for the function of the C library.
// SAFETY: the name and the signature are those of the C library's function; the body writes exactly `len` bytes.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut libc::c_void, len: libc::size_t, flags: libc::c_uint) -> libc::ssize_t {
    if STATE.with(Cell::get) == 0 {
        // SAFETY: the arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) as libc::ssize_t };
    }
    // SAFETY: the caller gives `len` writable bytes at `buffer`.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&next().to_le_bytes()[..chunk.len()]);
    }
    len as libc::ssize_t
}

/// The C library's `clock_gettime`. Libraries read it past the simulated clock: hyper for the `date` of each response, whose
/// compressed size decides the time on a slow link, and h2 for the expiry of streams.
///
/// # Safety
/// `time` is writable, as for the function of the C library.
// SAFETY: the name and the signature are those of the C library's function.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if STATE.with(Cell::get) == 0 {
        // SAFETY: the arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int };
    }
    let elapsed = ELAPSED.get();
    let now = libc::timespec {
        tv_sec: 1_800_000_000 + elapsed.as_secs() as libc::time_t,
        tv_nsec: elapsed.subsec_nanos().into(),
    };
    // SAFETY: the caller gives a writable `time`.
    unsafe { time.write(now) };
    0
}
