//! Token expiry that tolerates a wrong or changing wall clock. For example, a host without an RTC
//! battery boots in 1970.
//!
//! The lifetime is measured as time since boot. The wall clock only accounts for time when the
//! daemon was not running.

use serde::{Deserialize, Serialize};

use crate::system::clocks::{boot_time, wall_time};

/// The two clocks are read one after the other and rounded, so their difference varies by this many
/// seconds.
const JITTER: u64 = 2;

/// Both clocks, in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    pub wall: u64,
    pub boot: u64,
}

impl Clocks {
    pub fn now() -> Self {
        Self {
            wall: wall_time().as_secs(),
            boot: boot_time().as_secs(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Expiry {
    /// In seconds since the epoch.
    pub expires: u64,
    /// The total lifetime in seconds. A stored token may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seconds: Option<u32>,
    #[serde(skip)]
    deadline: Deadline,
}

/// The expiry time in seconds since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Deadline {
    /// The token has just been read from the file.
    #[default]
    Unknown,
    /// A previous daemon created the token.
    AtTheLatest(u64),
    /// This process created the token.
    Exactly(u64),
}

impl Expiry {
    pub fn new(seconds: u32, now: Clocks) -> Self {
        Self {
            expires: now.wall + u64::from(seconds),
            seconds: Some(seconds),
            deadline: Deadline::Exactly(now.boot + u64::from(seconds)),
        }
    }

    /// Seconds until expiry, or 0 if expired. A token loaded from the file is capped at its total
    /// lifetime, so a wall clock that was set back cannot grant more than that.
    pub fn remaining(&self, now: Clocks) -> u64 {
        let by_wall = self.expires.saturating_sub(now.wall);
        match self.deadline {
            Deadline::Unknown => by_wall.min(self.seconds.unwrap_or(u32::MAX).into()),
            Deadline::AtTheLatest(deadline) => by_wall.min(deadline.saturating_sub(now.boot)),
            Deadline::Exactly(deadline) => deadline.saturating_sub(now.boot),
        }
    }

    /// Sets the deadline of a token that was just loaded, and corrects the stored expiry time if
    /// the wall clock was changed.
    pub fn follow(&mut self, now: Clocks) {
        let remaining = self.remaining(now);
        match self.deadline {
            Deadline::Unknown => self.deadline = Deadline::AtTheLatest(now.boot + remaining),
            Deadline::Exactly(_) if self.expires.abs_diff(now.wall + remaining) > JITTER => {
                self.expires = now.wall + remaining;
            }
            Deadline::Exactly(_) | Deadline::AtTheLatest(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: u64 = 1_790_000_000;

    fn at(wall: u64, boot: u64) -> Clocks {
        Clocks { wall, boot }
    }

    fn restart(expiry: Expiry, now: Clocks) -> Expiry {
        let text = serde_json::to_string(&expiry).unwrap();
        let mut expiry: Expiry = serde_json::from_str(&text).unwrap();
        expiry.follow(now);
        expiry
    }

    #[test]
    fn token_created_with_the_clock_at_1970_survives_a_correction_and_a_restart() {
        let mut expiry = Expiry::new(100, at(5, 5));
        expiry.follow(at(TODAY, 15));
        assert_eq!(expiry.remaining(at(TODAY, 15)), 90);
        let later = at(TODAY + 10, 0);
        assert_eq!(restart(expiry, later).remaining(later), 80);
    }

    #[test]
    fn token_expires_even_after_a_boot_with_the_clock_at_1970() {
        let expiry = restart(Expiry::new(100, at(TODAY, 5000)), at(0, 0));
        assert_eq!(expiry.remaining(at(100, 100)), 0);
        assert_eq!(expiry.remaining(at(TODAY + 60, 10)), 40);
    }
}
