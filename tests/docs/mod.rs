//! Texts for users, compared with the code.
//!
//! ```text
//! manual     the pages in docs/
//! packaged   the systemd unit, the example settings, completions and man pages
//! settings   data for both
//! ```

mod manual;
mod packaged;
mod settings;
