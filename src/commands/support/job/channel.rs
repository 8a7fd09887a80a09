//! Messages between this program and a helper process, over a Unix socket that is the helper's standard input.

use std::{
    io::{self, IoSlice, IoSliceMut, Read as _, Write as _},
    marker::PhantomData,
    mem::MaybeUninit,
    net::Shutdown,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt as _},
    },
    process::{Child, Command},
};

use rustix::{
    cmsg_space,
    io::retry_on_intr,
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
    },
    process::Pid,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::mpsc;

/// Messages that were read and not yet handled.
const QUEUED_MAX: usize = 16;

/// One end of a socket. A message is its length and its JSON text, and can carry a file descriptor.
pub(super) struct Channel<Out, In> {
    socket: UnixStream,
    received: mpsc::Receiver<(In, Option<OwnedFd>)>,
    sent: PhantomData<Out>,
}

impl<Out: Serialize, In: DeserializeOwned + Send + 'static> Channel<Out, In> {
    /// Starts a helper in a new process group. `caller_group` is the group that gets the terminal back after the job.
    pub(super) fn to_helper(role: &str, caller_group: Option<Pid>) -> io::Result<(Child, Self)> {
        let (own, other) = UnixStream::pair()?;
        let channel = Self::new(own)?;
        let mut helper = Command::new(std::env::current_exe()?);
        helper.args([role, &Pid::as_raw(caller_group).to_string()]);
        Ok((helper.process_group(0).stdin(OwnedFd::from(other)).spawn()?, channel))
    }

    /// Returns the end of a helper.
    pub(super) fn to_parent() -> io::Result<Self> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        // This fails unless standard input is a Unix socket.
        socket.local_addr()?;
        Self::new(socket)
    }

    fn new(socket: UnixStream) -> io::Result<Self> {
        let (sender, received) = mpsc::channel(QUEUED_MAX);
        let reader = socket.try_clone()?;
        std::thread::Builder::new().spawn(move || {
            while read(&reader).is_ok_and(|message| sender.blocking_send(message).is_ok()) {}
        })?;
        Ok(Self { socket, received, sent: PhantomData })
    }

    pub(super) fn send(&self, message: &Out) {
        self.send_with(message, None);
    }

    /// Sends a message. A failure closes the channel, so the other process exits, and [`Channel::receive`] reports that.
    pub(super) fn send_with(&self, message: &Out, file: Option<BorrowedFd<'_>>) {
        if write(&self.socket, message, file.as_slice()).is_err() {
            self.close();
        }
    }

    /// Returns the next message; `None` if the other process has exited or closed the channel.
    ///
    /// Cancel safety: dropping the future loses no message.
    pub(super) async fn receive(&mut self) -> Option<(In, Option<OwnedFd>)> {
        self.received.recv().await
    }
}

impl<Out, In> Channel<Out, In> {
    /// Ends the messages to the other process. Its messages can still be received.
    pub(super) fn close(&self) {
        let _is_closed = self.socket.shutdown(Shutdown::Write);
    }
}

impl<Out, In> Drop for Channel<Out, In> {
    fn drop(&mut self) {
        self.close();
    }
}

fn write(
    mut socket: &UnixStream,
    message: &impl Serialize,
    files: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    let bytes = [&(text.len() as u64).to_le_bytes(), text.as_slice()].concat();
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !files.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(files));
    }
    let slices = [IoSlice::new(&bytes)];
    let count = retry_on_intr(|| sendmsg(socket, &slices, &mut control, SendFlags::NOSIGNAL))?;
    socket.write_all(bytes.split_at(count).1)
}

fn read<In: DeserializeOwned>(mut socket: &UnixStream) -> io::Result<(In, Option<OwnedFd>)> {
    let mut length = [0; size_of::<u64>()];
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        recvmsg(socket, &mut [IoSliceMut::new(&mut length)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    socket.read_exact(length.split_at_mut(received.bytes).1)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    let mut text = Vec::new();
    socket.take(u64::from_le_bytes(length)).read_to_end(&mut text)?;
    Ok((serde_json::from_slice(&text)?, file))
}
