//! A library for `LD_PRELOAD` that adds offsets to a program's clocks. Unlike libfaketime it allocates nothing,
//! so Redis starts with it. `CLOCK_OFFSET_FILE` names a file with the offsets of the time of day and of the monotonic
//! clock: microseconds, as eight bytes each.

use std::ffi::{c_char, c_int, c_long, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicI64, AtomicPtr, Ordering};

const CLOCK_REALTIME: c_int = 0;
const CLOCK_MONOTONIC: c_int = 1;
const CLOCK_BOOTTIME: c_int = 7;
const SYS_CLOCK_GETTIME: c_long = if cfg!(target_arch = "x86_64") { 228 } else { 113 };

unsafe extern "C" {
    fn getenv(name: *const c_char) -> *const c_char;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn mmap(at: *mut c_void, length: usize, protection: c_int, flags: c_int, file: c_int, offset: i64) -> *mut c_void;
    fn syscall(number: c_long, ...) -> c_long;
}

fn offset_micros(clock: c_int) -> i64 {
    static OFFSET: AtomicPtr<AtomicI64> = AtomicPtr::new(null_mut());
    let index = match clock {
        CLOCK_REALTIME => 0,
        CLOCK_MONOTONIC | CLOCK_BOOTTIME => 1,
        _ => return 0,
    };

    // SAFETY: the test sets the variable, and creates the file before the program starts. It stays mapped.
    unsafe {
        if OFFSET.load(Ordering::Acquire).is_null() {
            let file = open(getenv(c"CLOCK_OFFSET_FILE".as_ptr()), 0);
            // Readable, and shared.
            OFFSET.store(mmap(null_mut(), 16, 1, 1, file, 0).cast(), Ordering::Release);
        }
        (*OFFSET.load(Ordering::Acquire).add(index)).load(Ordering::Relaxed)
    }
}

/// Replaces the C library's function. A `timespec` is seconds and nanoseconds.
#[unsafe(no_mangle)]
pub extern "C" fn clock_gettime(clock: c_int, time: &mut [i64; 2]) -> c_int {
    loop {
        let offset = offset_micros(clock);
        // SAFETY: `time` is valid for the write.
        let result = unsafe { syscall(SYS_CLOCK_GETTIME, clock, time.as_mut_ptr()) };

        // The process may have been suspended between the two reads.
        if offset == offset_micros(clock) {
            let nanos = time[1] + 1_000 * offset;
            *time = [time[0] + nanos.div_euclid(1_000_000_000), nanos.rem_euclid(1_000_000_000)];
            return result as c_int;
        }
    }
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

/// The proxy reads `CLOCK_BOOTTIME` from the vDSO, without the C library. With `CLOCK_REDIRECT_VDSO`, this process's copy
/// of that function jumps to ours. On other architectures that clock keeps running, as in a suspended machine.
#[cfg(target_arch = "x86_64")]
mod vdso {
    use std::ffi::{c_char, c_int, c_void};
    use std::fs::File;
    use std::os::unix::fs::FileExt as _;

    const RTLD_LAZY: c_int = 1;
    const MOV_RAX: &[u8] = &[0x48, 0xb8];
    const JMP_RAX: &[u8] = &[0xff, 0xe0];

    unsafe extern "C" {
        fn dlopen(name: *const c_char, flags: c_int) -> *mut c_void;
        fn dlsym(library: *mut c_void, name: *const c_char) -> *mut c_void;
    }

    #[used]
    #[unsafe(link_section = ".init_array")]
    static AT_START: extern "C" fn() = redirect;

    extern "C" fn redirect() {
        if std::env::var_os("CLOCK_REDIRECT_VDSO").is_none() {
            return;
        }
        // SAFETY: both names are C strings.
        let entry = unsafe { dlsym(dlopen(c"linux-vdso.so.1".as_ptr(), RTLD_LAZY), c"__vdso_clock_gettime".as_ptr()) };
        let target = super::clock_gettime as *const () as usize;
        let jump = [MOV_RAX, &target.to_ne_bytes(), JMP_RAX].concat();

        // The page is copied on write, as for a debugger's breakpoint.
        let memory = File::options().write(true).open("/proc/self/mem").expect("a process can open its memory");
        memory.write_all_at(&jump, entry as u64).expect("the vDSO can be redirected");
    }
}
