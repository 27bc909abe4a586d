//! The interface of `keyboard.rs` for the Windows console.

use std::io::{self, BufRead as _};
use std::time::Duration;

use bytes::Bytes;
use crossterm_winapi::{ConsoleMode, Handle, ScreenBuffer};
use dunlin_api::TerminalSize;
use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose};
use tokio::sync::mpsc;

// The flags of `SetConsoleMode`.
const PROCESSED_INPUT: u32 = 0x1;
const LINE_INPUT: u32 = 0x2;
const ECHO_INPUT: u32 = 0x4;
const VIRTUAL_TERMINAL_INPUT: u32 = 0x200;
const VIRTUAL_TERMINAL_PROCESSING: u32 = 0x4;
const DISABLE_NEWLINE_AUTO_RETURN: u32 = 0x8;

/// Standard input. A read cannot be interrupted, so the reader thread may last as long as the process.
pub(crate) struct Keyboard(mpsc::Receiver<Bytes>);

impl Keyboard {
    pub(crate) fn open() -> io::Result<Self> {
        let (sender, pieces) = mpsc::channel(4);
        std::thread::Builder::new().spawn(move || {
            std::iter::from_fn(read).try_for_each(|piece| sender.blocking_send(piece))
        })?;
        Ok(Self(pieces))
    }

    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        self.0.recv().await
    }
}

fn read() -> Option<Bytes> {
    let mut stdin = io::stdin().lock();
    let piece = Bytes::copy_from_slice(stdin.fill_buf().ok()?);
    stdin.consume(piece.len());
    if !piece.is_empty() {
        return Some(piece);
    }
    // The standard library takes Ctrl-Z for the end of the input, even in raw mode.
    let mode = ConsoleMode::from(Handle::input_handle().ok()?).mode();
    (mode.ok()? & LINE_INPUT == 0).then_some(Bytes::from_static(b"\x1a"))
}

/// Restores the console's modes on drop.
pub(crate) struct Raw(Vec<(ConsoleMode, u32)>);

impl Raw {
    pub(crate) fn begin() -> io::Result<Self> {
        let cooked = PROCESSED_INPUT | LINE_INPUT | ECHO_INPUT;
        let output = VIRTUAL_TERMINAL_PROCESSING | DISABLE_NEWLINE_AUTO_RETURN;
        Self(Vec::new())
            .with(Handle::current_in_handle()?, VIRTUAL_TERMINAL_INPUT, cooked)?
            .with(Handle::current_out_handle()?, output, 0)
    }

    pub(crate) fn without_echo() -> io::Result<Self> {
        // Fails for a pipe that poses as a terminal, as in mintty, which would show the input.
        Self(Vec::new()).with(Handle::input_handle()?, 0, ECHO_INPUT)
    }

    fn with(mut self, handle: Handle, on: u32, off: u32) -> io::Result<Self> {
        let console = ConsoleMode::from(handle);
        let before = console.mode()?;
        console.set_mode((before | on) & !off)?;
        self.0.push((console, before));
        Ok(self)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        for (console, before) in &self.0 {
            let _gone = console.set_mode(*before);
        }
    }
}

pub(crate) fn terminal_size() -> Option<TerminalSize> {
    let window = ScreenBuffer::current().ok()?.info().ok()?.terminal_window();
    Some(TerminalSize {
        rows: (window.bottom - window.top + 1).try_into().ok()?,
        columns: (window.right - window.left + 1).try_into().ok()?,
    })
}

/// The console events that stand for Unix signals.
#[derive(Debug)]
pub(crate) enum Signal {
    Interrupt(CtrlC),
    Terminate(CtrlBreak),
    Hangup(CtrlClose),
    WindowChange(Option<TerminalSize>),
}

pub(crate) struct SignalKind(fn() -> io::Result<Signal>);

impl SignalKind {
    pub(crate) fn interrupt() -> Self {
        Self(|| windows::ctrl_c().map(Signal::Interrupt))
    }

    pub(crate) fn terminate() -> Self {
        Self(|| windows::ctrl_break().map(Signal::Terminate))
    }

    pub(crate) fn hangup() -> Self {
        Self(|| windows::ctrl_close().map(Signal::Hangup))
    }

    pub(crate) fn window_change() -> Self {
        Self(|| Ok(Signal::WindowChange(terminal_size())))
    }
}

pub(crate) fn signal(kind: SignalKind) -> io::Result<Signal> {
    kind.0()
}

impl Signal {
    pub(crate) async fn recv(&mut self) -> Option<()> {
        match self {
            Self::Interrupt(events) => events.recv().await,
            Self::Terminate(events) => events.recv().await,
            Self::Hangup(events) => events.recv().await,
            // The console reports a new size only in input records, which a read of text discards.
            Self::WindowChange(size) => {
                while terminal_size() == *size {
                    tokio::time::sleep(Duration::from_millis(250)).await;
                }
                *size = terminal_size();
                Some(())
            }
        }
    }
}
