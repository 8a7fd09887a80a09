//! Lets one thread run at a time, until it waits. Chance picks the next one, and when all wait, the clock jumps.

use std::{
    cell::Cell,
    os::fd::RawFd,
    sync::{
        Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{chance, os};

/// The time that a turn takes, so that a thread which never waits cannot stop the clock.
const TURN: Duration = Duration::from_micros(5);

/// One start of a node, with all its threads. The clients and the network have the default one, of host 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process {
    pub(crate) host: u8,
    pub(crate) start: u32,
}

/// What a thread waits for, besides its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    Nothing,
    Time,
    /// A wake-up at this address.
    Futex(usize),
    /// Events of this epoll instance.
    Events(RawFd),
    /// The end of the thread with this handle.
    End(usize),
}

/// What a thread needs to get its turns.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    process: Process,
    has_turn: &'static (Mutex<bool>, Condvar),
}

impl Ticket {
    fn is(self, other: Self) -> bool {
        std::ptr::eq(self.has_turn, other.has_turn)
    }

    fn await_turn(self) {
        let (has_turn, changed) = self.has_turn;
        *changed.wait_while(has_turn.lock().unwrap(), |has_turn| !*has_turn).unwrap() = false;
    }

    fn give_turn(self) {
        *self.has_turn.0.lock().unwrap() = true;
        self.has_turn.1.notify_one();
    }
}

struct Thread {
    ticket: Ticket,
    handle: usize,
    awaited: Awaited,
    until: Option<Duration>,
    frozen_until: Duration,
}

impl Thread {
    /// Returns when it can run, unless something wakes it before.
    fn due(&self) -> Option<Duration> {
        let due = if self.awaited == Awaited::Nothing { Duration::ZERO } else { self.until? };
        Some(due.max(self.frozen_until))
    }
}

static THREADS: Mutex<Vec<Thread>> = Mutex::new(Vec::new());
static NOW_NS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// It has no destructor, so that it can be read until the thread ends.
    static OWN: Cell<Option<Ticket>> = const { Cell::new(None) };
}

pub(crate) fn is_simulated() -> bool {
    OWN.get().is_some()
}

pub(crate) fn process() -> Process {
    OWN.get().map_or_default(|own| own.process)
}

pub(crate) fn now() -> Duration {
    Duration::from_nanos(NOW_NS.load(Ordering::Relaxed))
}

/// Makes the calling thread the first one of the simulation.
pub(crate) fn begin() {
    os::prepare();
    OWN.set(Some(add_thread()));
}

/// Starts the first thread of a process.
pub(crate) fn spawn(process: Process, run: impl FnOnce() + Send + 'static) {
    let own = OWN.get().unwrap();
    OWN.set(Some(Ticket { process, ..own }));
    std::thread::spawn(run);
    OWN.set(Some(own));
}

/// Ends a process where it stands: its threads never get another turn, and no destructor runs.
pub(crate) fn kill(process: Process) {
    THREADS.lock().unwrap().retain(|thread| thread.ticket.process != process);
}

pub(crate) fn freeze(process: Process, time: Duration) {
    let mut threads = THREADS.lock().unwrap();
    let own = threads.iter_mut().filter(|thread| thread.ticket.process == process);
    own.for_each(|thread| thread.frozen_until = now() + time);
}

/// Adds a thread to the caller's process.
pub(crate) fn add_thread() -> Ticket {
    let ticket = Ticket { process: process(), has_turn: Box::leak(Box::default()) };
    let (awaited, frozen_until) = (Awaited::Nothing, Duration::ZERO);
    THREADS.lock().unwrap().push(Thread { ticket, handle: 0, awaited, until: None, frozen_until });
    ticket
}

pub(crate) fn name_thread(ticket: Ticket, handle: usize) {
    find(&mut THREADS.lock().unwrap(), ticket).handle = handle;
}

fn find(threads: &mut [Thread], ticket: Ticket) -> &mut Thread {
    threads.iter_mut().find(|thread| thread.ticket.is(ticket)).unwrap()
}

/// Waits for the first turn of a new thread.
pub(crate) fn enter(ticket: Ticket) {
    ticket.await_turn();
    OWN.set(Some(ticket));
}

/// Passes the turn of a thread on for good.
pub(crate) fn leave() {
    let own = OWN.take().unwrap();
    let handle = find(&mut THREADS.lock().unwrap(), own).handle;
    wake(Awaited::End(handle), 1);
    THREADS.lock().unwrap().retain(|thread| !thread.ticket.is(own));
    choose().give_turn();
}

pub(crate) fn join(handle: usize) {
    let runs = THREADS.lock().unwrap().iter().any(|thread| thread.handle == handle);
    if runs {
        wait(Awaited::End(handle), None);
    }
}

/// Lets other threads run until something has happened or a deadline has passed; returns whether it has happened.
pub(crate) fn wait(awaited: Awaited, until: Option<Duration>) -> bool {
    // The wait for the turn is a real one.
    let own = OWN.take().unwrap();
    let replace = |awaited| {
        let mut threads = THREADS.lock().unwrap();
        let thread = find(&mut threads, own);
        thread.until = until;
        std::mem::replace(&mut thread.awaited, awaited)
    };
    replace(awaited);
    let next = choose();
    if !next.is(own) {
        next.give_turn();
        own.await_turn();
    }
    let has_happened = replace(Awaited::Nothing) == Awaited::Nothing;
    OWN.set(Some(own));
    has_happened
}

/// Blocks the calling thread for some simulated time.
pub(crate) fn pause(time: Duration) {
    wait(Awaited::Time, Some(now() + time));
}

/// Wakes some of the threads that wait for something; returns how many.
pub(crate) fn wake(awaited: Awaited, count: usize) -> usize {
    let mut threads = THREADS.lock().unwrap();
    let waiting = threads.iter_mut().filter(|thread| thread.awaited == awaited);
    waiting.take(count).fold(0, |woken, thread| {
        thread.awaited = Awaited::Nothing;
        woken + 1
    })
}

/// Returns the thread that runs next, and advances the clock to its turn.
fn choose() -> Ticket {
    let mut threads = THREADS.lock().unwrap();
    let mut now = now() + TURN;
    let ready = |threads: &[Thread], now| -> Vec<Ticket> {
        let due = threads.iter().filter(|thread| thread.due().is_some_and(|due| due <= now));
        due.map(|thread| thread.ticket).collect()
    };
    let mut found = ready(&threads, now);
    // It takes a system call, so it is not done for every turn.
    if found.is_empty() || chance::one_in(8) {
        note_events(&mut threads);
        let first = threads.iter().filter_map(Thread::due).min();
        now = now.max(first.expect("every thread waits for another"));
        found = ready(&threads, now);
    }
    NOW_NS.store(u64::try_from(now.as_nanos()).unwrap(), Ordering::Relaxed);
    chance::one_of(&found)
}

/// Wakes the threads whose sockets have news.
fn note_events(threads: &mut [Thread]) {
    let epoll = |thread: &Thread| match thread.awaited {
        Awaited::Events(epoll) => Some(epoll),
        _ => None,
    };
    let ready = os::with_events(threads.iter().filter_map(epoll));
    for thread in threads.iter_mut().filter(|it| epoll(it).is_some_and(|fd| ready.contains(&fd))) {
        thread.awaited = Awaited::Nothing;
    }
}
