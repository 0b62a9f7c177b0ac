//! Notifications about committed transactions, one for each changed object.

use std::os::fd::{AsFd, BorrowedFd};

use super::message::{NEW_GENERATION, ObjectKind, Table, chain_or_set_name, table_name};
use crate::error::Result;
use crate::socket::{Received, Socket};

/// `NFNLGRP_NFTABLES`, include/uapi/linux/netfilter/nfnetlink.h.
const GROUP: u32 = 7;
/// The size of the receive queue in bytes. The kernel queues all notifications of a transaction at
/// once. The queue holds about 20,000, and is allocated only while in use.
const QUEUE_SIZE: usize = 2 << 20;

/// A subscription to changes of the ruleset. Poll it for reading, then call
/// [`Notifications::drain`]. Equivalent to `nft monitor`.
#[derive(Debug)]
pub struct Notifications(Socket);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notification<'a> {
    /// An object in a table changed.
    Changed {
        /// The address family of the table (`NFPROTO_…`).
        family: u8,
        table: &'a str,
        part: TablePart<'a>,
    },
    /// The queue overflowed, so anything may have changed.
    Overrun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TablePart<'a> {
    /// The chain with this name, or one of its rules.
    Chain(&'a str),
    /// Elements of the set with this name.
    Elements(&'a str),
    /// The table itself, or any other object.
    Other,
}

impl Notifications {
    /// Subscribes in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn subscribe() -> Result<Self> {
        let mut socket = Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?;
        socket.set_queue_size(QUEUE_SIZE);
        socket.subscribe(GROUP)?;
        socket.set_non_blocking()?;
        Ok(Self(socket))
    }

    /// Calls `each` for the pending notifications, without blocking. One call handles a limited
    /// number; if more are pending, the socket stays readable.
    pub fn drain(&mut self, mut each: impl FnMut(Notification)) -> Result<()> {
        self.0.drain(&mut |received| match received {
            Received::Message(message) => {
                if let Some(notification) = parse(message.kind, message.payload) {
                    each(notification);
                }
            }
            Received::Overrun => each(Notification::Overrun),
        })
    }
}

impl AsFd for Notifications {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl<'a> Notification<'a> {
    /// The changed part of this table; `None` for another table and for an overrun.
    pub fn part_of(&self, wanted: Table) -> Option<TablePart<'a>> {
        match *self {
            Self::Changed {
                family,
                table,
                part,
            } if family == wanted.family.number() && table == wanted.name => Some(part),
            _ => None,
        }
    }
}

/// Parses a message of type `kind`; `None` for the new-generation message that ends each
/// transaction.
pub(crate) fn parse(kind: u16, payload: &[u8]) -> Option<Notification<'_>> {
    if kind == NEW_GENERATION {
        return None;
    }
    // `struct nfgenmsg` begins with the family.
    let family = *payload.first()?;
    let table = table_name(payload);
    let name = chain_or_set_name(kind, payload);
    let part = match ObjectKind::of(kind) {
        ObjectKind::Chain | ObjectKind::Rule => TablePart::Chain(name),
        ObjectKind::Elements => TablePart::Elements(name),
        ObjectKind::Set | ObjectKind::Other => TablePart::Other,
    };
    Some(Notification::Changed {
        family,
        table,
        part,
    })
}
