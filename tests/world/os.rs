//! The functions of the C library that would let chance into a run: time, randomness, threads, waits and TCP.
//!
//! The linker prefers these to the library's own. For a thread outside the simulation, each passes its call on.

#![expect(unsafe_code, reason = "these functions take the place of C functions")]
#![expect(
    clippy::undocumented_unsafe_blocks,
    clippy::multiple_unsafe_ops_per_block,
    reason = "one reason holds for all: the caller's pointers are used as the C function would use them"
)]
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "C passes small numbers in wide types"
)]

use std::{
    ffi::{CStr, c_char, c_int, c_long, c_uint, c_void},
    mem,
    net::{Ipv4Addr, SocketAddrV4},
    os::fd::RawFd,
    ptr, slice,
    sync::{
        OnceLock,
        atomic::{AtomicPtr, AtomicU32, Ordering},
    },
    time::Duration,
};

use libc::{clockid_t, epoll_event, pthread_attr_t, pthread_t, sockaddr, socklen_t, timespec};

use crate::{
    chance, network,
    scheduler::{self, Awaited, Ticket, is_simulated},
};

/// The time of day at which a run begins: January 2027.
const FIRST_DAY: Duration = Duration::from_secs(1_800_000_000);

/// The CPU time after which a run fails: a thread that never waits would keep its turn for ever.
const CPU_SECONDS_MAX: libc::time_t = 600;
/// The real time after which a run is killed, in case it blocks in a call that is not simulated.
const RUN_SECONDS_MAX: c_uint = 3600;

/// Returns the address of a function of the C library.
fn find(known: &AtomicPtr<c_void>, name: &CStr) -> *mut c_void {
    if known.load(Ordering::Relaxed).is_null() {
        known.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) }, Ordering::Relaxed);
    }
    known.load(Ordering::Relaxed)
}

/// Defines C functions. Each body runs for simulated threads only, and `real` calls the library's function.
macro_rules! replace {
    ($(fn $name:ident($($arg:ident: $kind:ty),*) -> $result:ty, |$real:pat_param| $body:expr;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($arg: $kind),*) -> $result {
            type Function = unsafe extern "C" fn($($kind),*) -> $result;
            static KNOWN: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
            let name = CStr::from_bytes_until_nul(concat!(stringify!($name), "\0").as_bytes());
            let real = unsafe { mem::transmute::<*mut c_void, Function>(find(&KNOWN, name.unwrap())) };
            if !is_simulated() {
                return unsafe { real($($arg),*) };
            }
            let $real = real;
            $body
        }
    )*};
}

type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

replace! {
    fn clock_gettime(clock: clockid_t, to: *mut timespec) -> c_int, |_| {
        let origin = if clock == libc::CLOCK_REALTIME { FIRST_DAY } else { Duration::ZERO };
        let now = origin + scheduler::now();
        unsafe { to.write(timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() }) };
        0
    };
    fn getrandom(to: *mut u8, len: usize, flags: c_uint) -> isize, |_| unsafe { draw(to, len) };
    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int, |_| {
        scheduler::wait(Awaited::Time, unsafe { deadline(time, false) });
        0
    };
    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int, |_| {
        scheduler::wait(Awaited::Time, unsafe { deadline(time, flags == libc::TIMER_ABSTIME) });
        0
    };
    // Members of groups send it.
    fn getpid() -> libc::pid_t, |_| 4242;
    // The machine's files, such as its name, would make a run depend on it.
    fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> RawFd, |real| {
        // A node accepts writes after a full disk only when it has its spare file descriptors again.
        let is_spare = unsafe { CStr::from_ptr(path) } == c"/dev/null";
        if is_spare { unsafe { real(path, flags, mode) } } else { fail(libc::ENOENT) }
    };
    fn sched_yield() -> c_int, |_| {
        scheduler::wait(Awaited::Nothing, None);
        0
    };
    // Locks, condition variables and channels all wait in a futex.
    fn syscall(number: c_long, one: usize, two: usize, three: usize, four: usize, five: usize, six: usize) -> c_long, |real| {
        match number {
            libc::SYS_futex => unsafe { futex(one, two as c_int, three as u32, four as *const timespec) },
            libc::SYS_getrandom => unsafe { draw(one as *mut u8, two) as c_long },
            _ => unsafe { real(number, one, two, three, four, five, six) },
        }
    };
    fn epoll_wait(epoll: RawFd, events: *mut epoll_event, room: c_int, ms: c_int) -> c_int, |real| {
        let until = u64::try_from(ms).ok().map(|ms| scheduler::now() + Duration::from_millis(ms));
        scheduler::wait(Awaited::Events(epoll), until);
        unsafe { real(epoll, events, room, 0) }
    };
    fn pthread_create(to: *mut pthread_t, options: *const pthread_attr_t, routine: Routine, argument: *mut c_void) -> c_int, |real| {
        let ticket = scheduler::add_thread();
        let start = Box::into_raw(Box::new((ticket, routine, argument)));
        let failed = unsafe { real(to, options, begin_thread, start.cast()) };
        assert_eq!(failed, 0, "the machine has no room for another thread");
        scheduler::name_thread(ticket, unsafe { *to } as usize);
        0
    };
    fn pthread_join(thread: pthread_t, result: *mut *mut c_void) -> c_int, |real| {
        scheduler::join(thread as usize);
        unsafe { real(thread, result) }
    };
    fn socket(family: c_int, kind: c_int, protocol: c_int) -> RawFd, |_| {
        assert_eq!(family, libc::AF_INET, "only IPv4 is simulated");
        network::socket()
    };
    fn setsockopt(fd: RawFd, level: c_int, name: c_int, value: *const c_void, len: socklen_t) -> c_int, |_| 0;
    fn bind(fd: RawFd, address: *const sockaddr, len: socklen_t) -> c_int, |_| {
        network::listen(fd, unsafe { read_address(address) });
        0
    };
    fn listen(fd: RawFd, backlog: c_int) -> c_int, |_| 0;
    fn connect(fd: RawFd, address: *const sockaddr, len: socklen_t) -> c_int, |_| {
        if network::connect(fd, unsafe { read_address(address) }) { 0 } else { fail(libc::ECONNREFUSED) }
    };
    fn accept4(fd: RawFd, address: *mut sockaddr, len: *mut socklen_t, flags: c_int) -> RawFd, |_| {
        let Some(accepted) = network::accept(fd) else { return fail(libc::EAGAIN) };
        unsafe { write_address(network::ends(accepted).1, address, len) };
        accepted
    };
    fn getsockname(fd: RawFd, address: *mut sockaddr, len: *mut socklen_t) -> c_int, |_| {
        unsafe { write_address(network::ends(fd).0, address, len) }
    };
    fn getpeername(fd: RawFd, address: *mut sockaddr, len: *mut socklen_t) -> c_int, |_| {
        unsafe { write_address(network::ends(fd).1, address, len) }
    };
}

fn fail(errno: c_int) -> c_int {
    unsafe { libc::__errno_location().write(errno) };
    -1
}

unsafe fn draw(to: *mut u8, len: usize) -> isize {
    if len > 0 {
        unsafe { slice::from_raw_parts_mut(to, len) }.fill_with(|| chance::below(256) as u8);
    }
    len as isize
}

unsafe fn deadline(time: *const timespec, is_absolute: bool) -> Option<Duration> {
    let time = unsafe { time.as_ref() }?;
    let origin = if is_absolute { Duration::ZERO } else { scheduler::now() };
    origin.checked_add(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

unsafe fn futex(address: usize, operation: c_int, value: u32, time: *const timespec) -> c_long {
    let operation = operation & !libc::FUTEX_PRIVATE_FLAG;
    if operation == libc::FUTEX_WAKE {
        return scheduler::wake(Awaited::Futex(address), value as usize) as c_long;
    }
    assert!([libc::FUTEX_WAIT, libc::FUTEX_WAIT_BITSET].contains(&operation), "futex {operation}");
    if unsafe { AtomicU32::from_ptr(address as *mut u32) }.load(Ordering::SeqCst) != value {
        return fail(libc::EAGAIN).into();
    }
    let until = unsafe { deadline(time, operation == libc::FUTEX_WAIT_BITSET) };
    if scheduler::wait(Awaited::Futex(address), until) { 0 } else { fail(libc::ETIMEDOUT).into() }
}

unsafe fn read_address(address: *const sockaddr) -> SocketAddrV4 {
    let address = unsafe { ptr::read_unaligned(address.cast::<u8>().cast::<[u8; 8]>()) };
    let [_, _, high, low, ip @ ..] = address;
    SocketAddrV4::new(Ipv4Addr::from(ip), u16::from_be_bytes([high, low]))
}

unsafe fn write_address(address: SocketAddrV4, to: *mut sockaddr, len: *mut socklen_t) -> c_int {
    let family = (libc::AF_INET as libc::sa_family_t).to_ne_bytes();
    let bytes =
        [&family[..], &address.port().to_be_bytes(), &address.ip().octets(), &[0; 8]].concat();
    unsafe {
        to.cast::<u8>().copy_from(bytes.as_ptr(), bytes.len());
        len.write(bytes.len() as socklen_t);
    }
    0
}

/// Runs a new thread when its turn has come.
extern "C" fn begin_thread(start: *mut c_void) -> *mut c_void {
    let start = unsafe { Box::from_raw(start.cast::<(Ticket, Routine, *mut c_void)>()) };
    let (ticket, routine, argument) = *start;
    scheduler::enter(ticket);
    // The destructor of a key runs after those of thread-local variables, which may still wake other threads.
    unsafe { libc::pthread_setspecific(*END.get().unwrap(), ptr::dangling()) };
    routine(argument)
}

static END: OnceLock<libc::pthread_key_t> = OnceLock::new();

extern "C" fn end_thread(_: *mut c_void) {
    scheduler::leave();
}

/// Fails the run, with its log, when it has used too much CPU time. A busy machine does not make it fail.
fn limit_cpu_time() {
    loop {
        let usage = unsafe {
            let mut usage: libc::rusage = mem::zeroed();
            libc::sleep(5);
            libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
            usage
        };
        let used = usage.ru_utime.tv_sec + usage.ru_stime.tv_sec;
        assert!(
            used < CPU_SECONDS_MAX,
            "{used} s of CPU time for {:?} of simulated time",
            scheduler::now()
        );
    }
}

/// Prepares the process for a run. It ends with its parent, and keeps to one core: runtimes then have the same number of
/// workers on every machine, and a turn is passed on quickly.
pub(crate) fn prepare() {
    // This thread is not simulated, because it starts before the run.
    std::thread::spawn(limit_cpu_time);
    let mut key = 0;
    unsafe {
        assert_eq!(libc::pthread_key_create(&raw mut key, Some(end_thread)), 0);
        assert_eq!(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL), 0);
        libc::alarm(RUN_SECONDS_MAX);
        let mut cores = mem::zeroed();
        assert_eq!(libc::sched_getaffinity(0, size_of_val(&cores), &raw mut cores), 0);
        let allowed: Vec<_> =
            (0..libc::CPU_SETSIZE as usize).filter(|it| libc::CPU_ISSET(*it, &cores)).collect();
        let core = allowed[crate::seeds::number("PRKDB_SIM_CORE", 0) as usize % allowed.len()];
        libc::CPU_ZERO(&mut cores);
        libc::CPU_SET(core, &mut cores);
        assert_eq!(libc::sched_setaffinity(0, size_of_val(&cores), &raw const cores), 0);
    }
    END.set(key).unwrap();
}

/// Returns which of some epoll instances have events.
pub(crate) fn with_events(epolls: impl Iterator<Item = RawFd>) -> Vec<RawFd> {
    let mut asked: Vec<_> =
        epolls.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 }).collect();
    assert!(unsafe { libc::poll(asked.as_mut_ptr(), asked.len() as _, 0) } >= 0);
    asked.iter().filter(|it| it.revents != 0).map(|it| it.fd).collect()
}
