//! Both ends of a TCP connection, driven by one thread without blocking.
use std::io::{self, ErrorKind, Read};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::libc::{AF_UNSPEC, BPF_K, BPF_RET, EINPROGRESS, MSG_NOSIGNAL, sockaddr_in};
use nix::sys::socket::{SockaddrIn, connect, setsockopt, sockopt};
use socket2::{SockFilter, Socket};

use super::script::{Loss, Opening, Operation, Side};
use crate::fast_path::history::pattern;

/// The fabric and the hosts drop packets with this DSCP.
pub const LOST_DSCP: u32 = 63;
const SYN_RETRANSMISSION: Duration = Duration::from_secs(1);
/// The data that each stream sends over and over. Its length is a multiple of the pattern's period.
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| pattern(251 * 256));

/// Tracks how long an action has waited, by adding up the requested sleeps instead of reading the
/// clock. The kernel keeps delivering and retransmitting packets while our thread waits for a CPU,
/// so machine load never increases this sum.
pub struct Patience {
    pub waited: Duration,
    limit: Duration,
}

impl Patience {
    pub fn new(limit: Duration) -> Self {
        Self {
            waited: Duration::ZERO,
            limit,
        }
    }

    /// Repeats `attempt` while it fails with `WouldBlock`.
    pub fn until<T>(&mut self, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            match attempt() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            if self.waited >= self.limit {
                return Err(ErrorKind::TimedOut.into());
            }
            let pause = (self.waited / 8).max(Duration::from_millis(1));
            sleep(pause);
            self.waited += pause;
        }
    }
}

/// A socket that sends no packet when it is dropped, and leaves no orphan that retransmits.
pub struct Endpoint(pub Socket);

impl Drop for Endpoint {
    fn drop(&mut self) {
        setsockopt(&self.0, sockopt::TcpRepair, &1).unwrap();
        self.disconnect().unwrap();
    }
}

impl Endpoint {
    pub fn connect(
        &self,
        to: SocketAddr,
        opening: Opening,
        patience: &mut Patience,
    ) -> io::Result<()> {
        match opening {
            Opening::Normal | Opening::ClosedPort => {}
            Opening::HopLimitOne => self.set_hop_limit(1)?,
            Opening::LostSyn => self.set_dscp(LOST_DSCP)?,
            Opening::LostSynAck => self.drop_input()?,
        }
        let start = Instant::now();
        match self.0.connect(&to.into()) {
            Err(error) if error.raw_os_error() == Some(EINPROGRESS) => {}
            result => result?,
        }
        if matches!(opening, Opening::LostSyn | Opening::LostSynAck) {
            self.stop_loss()?;
            sleep(start.elapsed() + SYN_RETRANSMISSION);
        }
        patience.until(|| match self.0.take_error()? {
            Some(error) => Err(error),
            None if self.is_connected() => Ok(()),
            None => Err(ErrorKind::WouldBlock.into()),
        })
    }

    /// Aborts the connection with a RST, or silently if the socket is in TCP repair mode. Closing
    /// the socket is not enough: another thread may be spawning a child process, which holds a copy
    /// of every descriptor until it calls exec.
    fn disconnect(&self) -> io::Result<()> {
        let unspecified = SockaddrIn::from(sockaddr_in {
            sin_family: AF_UNSPEC as u16,
            ..*SockaddrIn::new(0, 0, 0, 0, 0).as_ref()
        });
        Ok(connect(self.0.as_raw_fd(), &unspecified)?)
    }

    fn is_connected(&self) -> bool {
        self.0.peer_addr().is_ok()
    }

    /// Whether the connection has ended. Fails if it was reset.
    fn is_closed(&self) -> io::Result<bool> {
        if self.is_connected() {
            return Ok(false);
        }
        self.0.take_error()?.map_or(Ok(true), Err)
    }

    fn set_hop_limit(&self, hops: u32) -> io::Result<()> {
        if self.0.local_addr()?.is_ipv4() {
            self.0.set_ttl_v4(hops)
        } else {
            self.0.set_unicast_hops_v6(hops)
        }
    }

    fn set_dscp(&self, dscp: u32) -> io::Result<()> {
        if self.0.local_addr()?.is_ipv4() {
            self.0.set_tos_v4(dscp << 2)
        } else {
            self.0.set_tclass_v6(dscp << 2)
        }
    }

    fn drop_input(&self) -> io::Result<()> {
        let keep_no_bytes = SockFilter::new((BPF_RET | BPF_K) as u16, 0, 0, 0);
        self.0.attach_filter(&[keep_no_bytes])
    }

    fn stop_loss(&self) -> io::Result<()> {
        match self.0.detach_filter() {
            Err(error) if error.kind() == ErrorKind::NotFound => self.set_dscp(0),
            result => result,
        }
    }
}

/// The byte counts of one direction.
#[derive(Clone, Copy, Default)]
struct Stream {
    requested: usize,
    written: usize,
    read: usize,
}

pub struct Connection {
    /// Indexed by [`Side`]. An end is `None` after its `Reset` or `Vanish` operation.
    pub ends: [Option<Endpoint>; 2],
    /// The two directions, indexed by the sending side.
    streams: [Stream; 2],
    loss_start: Instant,
}

impl Connection {
    pub fn new(client: Endpoint, server: Endpoint) -> Self {
        Self {
            ends: [Some(client), Some(server)],
            streams: Default::default(),
            loss_start: Instant::now(),
        }
    }

    /// Performs one operation. Fails with `InvalidData` if the wrong bytes arrive, and with
    /// `UnexpectedEof` on an early EOF. `Write` and `Shutdown` never report a reset; the next read
    /// does. This keeps the result independent of when the RST arrives.
    pub fn perform(&mut self, operation: Operation, patience: &mut Patience) -> io::Result<()> {
        match operation {
            Operation::Write(side, bytes) => {
                self.streams[side as usize].requested += bytes;

                if self.end(side).is_connected() {
                    self.write(side)?;
                }
            }
            Operation::Read(side) => patience.until(|| self.read(side))?,

            Operation::Shutdown(side) => match self.end(side).0.shutdown(Shutdown::Write) {
                Err(error) if error.kind() == ErrorKind::NotConnected => {}
                result => result?,
            },
            Operation::ReadEnd(side) => patience.until(|| self.read_end(side))?,
            Operation::AwaitClosed(side) => patience.until(|| {
                if self.end(side).is_closed()? {
                    Ok(())
                } else {
                    Err(ErrorKind::WouldBlock.into())
                }
            })?,
            Operation::Reset(side) => {
                self.end(side).disconnect()?;
                self.ends[side as usize] = None;
            }
            Operation::Vanish(side) => self.ends[side as usize] = None,
            Operation::SetHopLimit(side, hops) => self.end(side).set_hop_limit(hops)?,
            Operation::SetDscp(side, dscp) => self.end(side).set_dscp(dscp)?,
            Operation::StartLoss(side, loss) => {
                self.loss_start = Instant::now();
                match loss {
                    Loss::InFabric => self.end(side).set_dscp(LOST_DSCP)?,
                    Loss::AtReceiver => self.end(side.peer()).drop_input()?,
                }
            }
            Operation::StopLoss => {
                self.ends
                    .iter()
                    .flatten()
                    .try_for_each(Endpoint::stop_loss)?;
                // Machine load can lengthen the period of loss, and the sender's retransmission
                // backoff grows with it. So wait for as long as the loss lasted.
                sleep(self.loss_start.elapsed());
            }
            Operation::Pause(time) => sleep(time),
        }
        Ok(())
    }

    /// Sends the delayed ACKs, which would otherwise race with the next operation or event.
    pub fn acknowledge(&self) -> io::Result<()> {
        let mut ends = self.ends.iter().flatten();
        ends.try_for_each(|end| end.0.set_tcp_quickack(true))
    }

    fn end(&self, side: Side) -> &Endpoint {
        self.ends[side as usize].as_ref().unwrap()
    }

    /// Writes as many of the requested bytes as the socket takes.
    fn write(&mut self, side: Side) -> io::Result<()> {
        loop {
            let stream = self.streams[side as usize];
            let bytes = content(stream.written, stream.requested);
            if bytes.is_empty() {
                return Ok(());
            }
            match self.end(side).0.send_with_flags(bytes, MSG_NOSIGNAL) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                result => self.streams[side as usize].written += result?,
            }
        }
    }

    fn read(&mut self, side: Side) -> io::Result<()> {
        let sender = side.peer();
        loop {
            self.write(sender)?;
            let stream = self.streams[sender as usize];
            let expected = content(stream.read, stream.requested);
            if expected.is_empty() {
                return Ok(());
            }
            self.end(sender).is_closed()?;
            let mut received = vec![0; expected.len()];
            let length = (&self.end(side).0).read(&mut received)?;
            if length == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if received[..length] != expected[..length] {
                return Err(ErrorKind::InvalidData.into());
            }
            self.streams[sender as usize].read += length;
        }
    }

    fn read_end(&self, side: Side) -> io::Result<()> {
        if let Some(peer) = &self.ends[side.peer() as usize] {
            peer.is_closed()?;
        }
        match (&self.end(side).0).read(&mut [0])? {
            0 => Ok(()),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }
}

/// The stream's bytes from offset `start` to `end`, or fewer if [`CONTENT`] wraps around in
/// between.
fn content(start: usize, end: usize) -> &'static [u8] {
    let rest = &CONTENT[start % CONTENT.len()..];
    &rest[..rest.len().min(end - start)]
}
