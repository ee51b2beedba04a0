//! Waits for the events that ask a process to stop: signals, and the exit of its parent.

pub(super) mod interrupt;

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use futures_util::future::OptionFuture;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::parent::Parent;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Signal(Signal),
    ParentExited,
}

pub(super) struct Signals {
    listeners: Vec<(Signal, unix::Signal)>,
    /// Its exit is reported once.
    parent: Option<Parent>,
}

impl Signals {
    /// Catches the signals from now on, even after this value is dropped. A SIGHUP that is ignored,
    /// as under `nohup`, stays ignored here and in child processes.
    pub(super) fn listen(signals: &[Signal], parent: Option<Parent>) -> io::Result<Signals> {
        let mut listeners = Vec::new();
        for &signal in signals {
            if signal != Signal::HUP || !is_ignored(signal)? {
                listeners.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
            }
        }
        Ok(Signals { listeners, parent })
    }

    /// If several signals have arrived, returns the one that was listed first.
    pub(super) async fn next(&mut self) -> Stop {
        let parent = OptionFuture::from(self.parent.map(Parent::exited));
        let signal = poll_fn(|cx| {
            for (signal, listener) in &mut self.listeners {
                if listener.poll_recv(cx).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        });
        tokio::select! {
            Some(()) = parent => {
                self.parent = None;
                Stop::ParentExited
            }
            signal = signal => Stop::Signal(signal),
        }
    }
}

fn is_ignored(signal: Signal) -> io::Result<bool> {
    let status = std::fs::read("/proc/self/status")?;
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    Ok(mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0))
}
