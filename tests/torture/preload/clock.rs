//! A library for `LD_PRELOAD` that adds an offset to a program's time of day. Unlike libfaketime it allocates nothing,
//! so Redis starts with it. `CLOCK_OFFSET_FILE` names a file with the offset: microseconds, as eight bytes.

use std::ffi::{c_char, c_int, c_long, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicI64, AtomicPtr, Ordering};

const CLOCK_REALTIME: c_int = 0;
const SYS_CLOCK_GETTIME: c_long = if cfg!(target_arch = "x86_64") { 228 } else { 113 };

unsafe extern "C" {
    fn getenv(name: *const c_char) -> *const c_char;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn mmap(at: *mut c_void, length: usize, protection: c_int, flags: c_int, file: c_int, offset: i64) -> *mut c_void;
    fn syscall(number: c_long, ...) -> c_long;
}

fn offset_micros() -> i64 {
    static OFFSET: AtomicPtr<AtomicI64> = AtomicPtr::new(null_mut());
    // SAFETY: the test sets the variable, and creates the file before the program starts. It stays mapped.
    unsafe {
        if OFFSET.load(Ordering::Acquire).is_null() {
            let file = open(getenv(c"CLOCK_OFFSET_FILE".as_ptr()), 0);
            // Readable, and shared.
            OFFSET.store(mmap(null_mut(), 8, 1, 1, file, 0).cast(), Ordering::Release);
        }
        (*OFFSET.load(Ordering::Acquire)).load(Ordering::Relaxed)
    }
}

/// Replaces the C library's function. A `timespec` is seconds and nanoseconds.
#[unsafe(no_mangle)]
pub extern "C" fn clock_gettime(clock: c_int, time: &mut [i64; 2]) -> c_int {
    // SAFETY: `time` is valid for the write.
    let result = unsafe { syscall(SYS_CLOCK_GETTIME, clock, time.as_mut_ptr()) };
    if clock == CLOCK_REALTIME {
        let nanos = time[1] + 1_000 * offset_micros();
        *time = [time[0] + nanos / 1_000_000_000, nanos % 1_000_000_000];
    }
    result as c_int
}

/// Replaces the C library's function. A `timeval` is seconds and microseconds.
#[unsafe(no_mangle)]
pub extern "C" fn gettimeofday(time: &mut [i64; 2], _zone: *mut c_void) -> c_int {
    let result = clock_gettime(CLOCK_REALTIME, time);
    time[1] /= 1_000;
    result
}

/// Replaces the C library's function. Redis takes its start time from it, and would count the offset as uptime.
#[unsafe(no_mangle)]
pub extern "C" fn time(seconds: Option<&mut i64>) -> i64 {
    let mut now = [0; 2];
    clock_gettime(CLOCK_REALTIME, &mut now);
    if let Some(seconds) = seconds {
        *seconds = now[0];
    }
    now[0]
}
