//! Takes over the terminal, reads keys, and restores the terminal.

use std::io::{self, Read as _, Write as _};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::sync::mpsc;

/// Switches to the alternate screen, hides the cursor and turns off line wrapping; and the reverse.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";

const ESCAPE: u8 = 0x1b;
const CTRL_C: u8 = 3;

pub(super) enum Key {
    Quit,
    Sort,
    Pause,
    Refresh,
}

/// The terminal in raw mode, until this is dropped.
pub(super) struct Terminal {
    before: Termios,
    keys: mpsc::Receiver<Key>,
}

impl Terminal {
    pub(super) fn enter() -> io::Result<Self> {
        let (sender, keys) = mpsc::channel(16);
        let terminal = Self { before: tcgetattr(io::stdin())?, keys };
        let mut raw = terminal.before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        write(ENTER)?;
        // The message of a panic would vanish with the alternate screen.
        let (report, before) = (std::panic::take_hook(), terminal.before.clone());
        std::panic::set_hook(Box::new(move |info| {
            restore(&before);
            report(info);
        }));
        std::thread::Builder::new().name("keys".to_owned()).spawn(move || read_keys(&sender))?;
        Ok(terminal)
    }

    /// Waits for a key. The end of the input quits.
    pub(super) async fn key(&mut self) -> Key {
        self.keys.recv().await.unwrap_or(Key::Quit)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            restore(&self.before);
        }
    }
}

/// Ignores errors: they mean that the terminal is gone.
fn restore(before: &Termios) {
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
    drop(write(LEAVE));
}

fn write(bytes: &[u8]) -> io::Result<()> {
    io::stdout().write_all(bytes).and_then(|()| io::stdout().flush())
}

/// Sends keys until one of them quits.
fn read_keys(keys: &mpsc::Sender<Key>) {
    let mut buffer = [0; 1024];
    while let Ok(len @ 1..) = io::stdin().read(&mut buffer) {
        for (at, byte) in buffer.iter().take(len).enumerate() {
            let key = match *byte {
                // Arrow keys also begin with an escape, and have more bytes.
                ESCAPE if at + 1 == len => return,
                b'q' | CTRL_C => return,
                b's' => Key::Sort,
                b'p' => Key::Pause,
                b' ' => Key::Refresh,
                _ => continue,
            };
            drop(keys.try_send(key));
        }
    }
}

/// Returns columns and lines.
pub(super) fn size() -> (u16, u16) {
    let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
    size.map_or((80, 24), |size| (size.ws_col, size.ws_row))
}

/// Returns the output that replaces the screen line by line. Clearing all of it first would flicker.
pub(super) fn frame(lines: &[String]) -> String {
    format!("\x1b[H\x1b[K{}\x1b[J", lines.join("\r\n\x1b[K"))
}
