//! inotify for directories that may be created or replaced later.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use futures_util::{FutureExt, StreamExt};
use inotify::{EventOwned, EventStream, Inotify, WatchDescriptor, WatchMask};

const BUFFER_SIZE: usize = 4096;

#[derive(Debug)]
pub(super) struct DirectoryEvents {
    stream: EventStream<Vec<u8>>,
    /// A second descriptor for the same inotify queue. The stream only reads once the runtime has
    /// polled for readiness, which can be after a plugin has already asked about the lease it just
    /// wrote.
    queue: Inotify,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Watch {
    /// Changes when the directory is created or replaced.
    descriptor: WatchDescriptor,
    /// Whether the directory is missing, so that its nearest ancestor is watched.
    pub is_of_ancestor: bool,
}

impl DirectoryEvents {
    pub fn new() -> io::Result<Self> {
        let inotify = Inotify::init()?;
        Ok(Self {
            queue: inotify.as_fd().try_clone_to_owned()?.into(),
            stream: inotify.into_event_stream(vec![0; BUFFER_SIZE])?,
        })
    }

    /// Adds or renews a watch. The daemon cannot create a missing directory, so it then watches the
    /// nearest ancestor.
    pub fn watch(&self, directory: &Path) -> io::Result<Watch> {
        // Without IN_MASK_ADD, the kernel clears the mask of an existing watch before it sets the
        // new one, and loses the events of that moment (`inotify_update_existing_watch` in
        // fs/notify/inotify/inotify_user.c).
        let mask = WatchMask::MASK_ADD
            | WatchMask::CREATE
            | WatchMask::CLOSE_WRITE
            | WatchMask::DELETE
            | WatchMask::MOVE
            | WatchMask::MOVE_SELF;
        let add = || -> io::Result<Watch> {
            let descriptor = self.stream.watches().add(directory, mask)?;
            Ok(Watch {
                descriptor,
                is_of_ancestor: false,
            })
        };
        match add() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            added => return added,
        }
        let parent = directory.parent().ok_or(ErrorKind::NotFound)?;
        let ancestor = self.watch(parent)?;
        // Try again: the directory may have appeared before we watched its parent.
        match add() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Watch {
                is_of_ancestor: true,
                ..ancestor
            }),
            added => added,
        }
    }

    /// Waits for the next event. Returns `None` if the queue cannot be read. Cancel safe.
    pub async fn next(&mut self) -> Option<EventOwned> {
        self.stream.next().await?.ok()
    }

    /// Takes all events that were queued before this call.
    pub fn take_pending(&mut self) -> Vec<EventOwned> {
        let mut pending = Vec::new();
        // The stream's buffer may have the rest of its last read.
        while let Some(event) = self.next().now_or_never().flatten() {
            pending.push(event);
        }
        let mut buffer = [0; BUFFER_SIZE];
        // The only error of this read is EAGAIN, after the last event.
        while let Ok(events) = self.queue.read_events(&mut buffer) {
            pending.extend(events.map(|event| event.to_owned()));
        }
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_change_is_missed_while_the_watches_are_renewed() {
        const FILES: usize = 1500;
        let root = tempfile::tempdir().unwrap();
        let mut events = DirectoryEvents::new().unwrap();
        events.watch(root.path()).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for number in 0..FILES {
                    std::fs::create_dir(root.path().join(number.to_string())).unwrap();
                }
            });
            while !writer.is_finished() {
                events.watch(root.path()).unwrap();
            }
        });
        assert_eq!(events.take_pending().len(), FILES);
    }
}
