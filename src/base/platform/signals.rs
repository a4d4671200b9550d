//! The reaction to signals that no other part of a program handles.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{
    SIGALRM, SIGINT, SIGIO, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU,
    SIGXFSZ,
};
use signal_hook::flag;

/// The signals that a Go program, such as etcd, survives. Tools send them to reopen a log or to announce a limit.
const IGNORED: [i32; 8] = [SIGPROF, SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGIO, SIGXCPU, SIGXFSZ];

/// The signals that end a program, each with whether that is still left to the handler of [`install`].
static ENDING: LazyLock<[(i32, Arc<AtomicBool>); 3]> =
    LazyLock::new(|| [SIGTERM, SIGINT, SIGQUIT].map(|it| (it, Arc::new(AtomicBool::new(true)))));

/// Call this at the start of a program. If a handler cannot be installed, its signal keeps the default action.
pub fn install() {
    // Unlike an ignored signal, a handler is not inherited by the programs that the shell runs.
    let unused = Arc::default();
    for number in IGNORED.into_iter().chain(super::EXTRA_SIGNALS.into_iter().flatten()) {
        let _ = flag::register(number, Arc::clone(&unused));
    }
    // The first process of a container gets only the signals that it handles.
    if rustix::process::getpid().is_init() {
        for (number, is_unhandled) in ENDING.iter() {
            let _ =
                flag::register_conditional_shutdown(*number, 128 + number, is_unhandled.clone());
        }
    }
}

/// Records that the program now handles a signal, which then no longer ends the process.
pub fn take_over(number: i32) {
    for (_, is_unhandled) in ENDING.iter().filter(|it| it.0 == number) {
        is_unhandled.store(false, Ordering::SeqCst);
    }
}
