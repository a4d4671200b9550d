//! Thread names for `top -H` and `perf`. Actix gives all its threads the same name.

use std::ffi::CStr;

/// Names the current thread. The operating system shows the first 15 bytes.
pub fn name(name: &CStr) {
    // The name is only for diagnostics, so a failure is ignored.
    let _ = rustix::thread::set_name(name);
}
