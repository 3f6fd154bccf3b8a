//! Single keys from standard input, without echo and without blocking.

use super::os;

const LINE_MODE: libc::tcflag_t = libc::ICANON | libc::ECHO;

/// Standard input. The terminal gets its settings back on drop.
#[derive(Default)]
pub(crate) struct Keyboard {
    original: Option<libc::termios>,
}

impl Keyboard {
    /// Returns whether keys arrive one by one. That ends when the shell takes the terminal back, as after Ctrl-Z.
    pub(crate) fn is_held(&self) -> bool {
        self.original.is_some()
            && !os::is_background_job()
            && os::terminal_mode().is_some_and(|mode| mode.c_lflag & LINE_MODE == 0)
    }

    /// Turns off line editing and echo, if this is the foreground job of a terminal. Ctrl-C still sends its signal.
    pub(crate) fn hold(&mut self) -> bool {
        let Some(mut mode) = os::terminal_mode().filter(|_| !os::is_background_job()) else {
            return false;
        };
        self.original.get_or_insert(mode);
        mode.c_lflag &= !LINE_MODE;
        os::set_terminal_mode(&mode)
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(original) = self.original.filter(|_| !os::is_background_job()) {
            // The shell must not run what was typed without echo.
            typed();
            os::set_terminal_mode(&original);
        }
    }
}

/// Returns the input that is waiting, from a terminal or a pipe.
pub(crate) fn typed() -> Vec<u8> {
    if os::is_background_job() || rustix::io::ioctl_fionread(std::io::stdin()).unwrap_or(0) == 0 {
        return Vec::new();
    }
    let mut keys = [0_u8; 4096];
    let length = rustix::io::read(std::io::stdin(), &mut keys).unwrap_or(0);
    keys[..length].to_vec()
}
