//! Thread names for `top -H` and `perf`. Actix gives all its threads the same name.

use std::ffi::CStr;

/// Names the current thread. Linux shows the first 15 bytes.
pub fn name(name: &CStr) {
    crate::platform::set_thread_name(name);
}
