//! Invalid input: in the decoders alone, and in large volumes against real nodes.

mod decoders;
// It measures memory through /proc.
#[cfg(target_os = "linux")]
mod volume;
