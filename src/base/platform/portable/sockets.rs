//! The kernel's buffers of a TCP socket. They are left to the system, which does not charge them to the process.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::time::Duration;

pub struct SocketBuffers(());

impl SocketBuffers {
    pub fn is_supported(_socket: &impl AsFd) -> bool {
        false
    }

    pub fn of(_socket: &impl AsFd) -> SocketBuffers {
        SocketBuffers(())
    }

    pub fn prepare_listener(&self, _len_bytes: usize) -> io::Result<()> {
        Ok(())
    }

    pub fn set_receive_buffer(&self, _len_bytes: usize) -> io::Result<()> {
        unsupported()
    }

    pub fn enlarge_receive_buffer(&self, _len_bytes: usize) -> io::Result<()> {
        unsupported()
    }

    pub fn set_send_buffer(&self, _len_bytes: usize) -> io::Result<()> {
        unsupported()
    }

    pub fn max_send_buffer_bytes() -> usize {
        0
    }

    pub fn unlock_send_buffer(&self) -> io::Result<()> {
        unsupported()
    }

    pub fn used_bytes(&self) -> io::Result<(usize, usize)> {
        unsupported()
    }

    pub fn round_trip_and_unsent_bytes(&self) -> io::Result<(Duration, usize)> {
        unsupported()
    }

    pub fn send_separately(&self, _slices: &[IoSlice<'_>]) -> io::Result<usize> {
        unsupported()
    }
}

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}
