use super::*;

const INTERVAL: Duration = Duration::from_millis(100);

fn session(discriminator: u32, now: Instant) -> BfdSession {
    BfdSession::new(INTERVAL, NonZeroU32::new(discriminator).unwrap(), now)
}

/// Two sessions and the path between them.
struct Pair {
    sessions: [BfdSession; 2],
    now: Instant,
    /// Whether packets of each session arrive.
    is_connected: [bool; 2],
    sent: usize,
    /// Whether the second session has left the state `Up`.
    has_flapped: bool,
}

impl Pair {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            sessions: [session(1, now), session(2, now)],
            now,
            is_connected: [true; 2],
            sent: 0,
            has_flapped: false,
        }
    }

    fn run(&mut self, period: Duration) {
        let end = self.now + period;
        loop {
            let timers = self.sessions.iter().filter_map(BfdSession::next_timer);
            let Some(next) = timers.min().filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = next.max(self.now);
            for from in 0..2 {
                if let Some(packet) = self.sessions[from].advance(self.now) {
                    self.pass(from, &packet);
                }
                self.has_flapped |= self.sessions[1].state() != BfdState::Up;
            }
        }
    }

    fn pass(&mut self, from: usize, packet: &[u8]) {
        self.sent += 1;
        if self.is_connected[from]
            && let Some(reply) = self.sessions[1 - from].receive(packet, self.now)
        {
            self.pass(1 - from, &reply);
        }
    }

    /// Suspends the first session for two minutes, and replaces it after `pause`.
    fn restart(&mut self, pause: Duration, next: impl FnOnce(Instant) -> BfdSession) {
        if let Some(packet) = self.sessions[0].suspend(Duration::from_secs(120)) {
            self.pass(0, &packet);
        }
        self.is_connected = [false; 2];
        self.run(pause);
        self.sessions[0] = next(self.now);
        self.is_connected = [true; 2];
    }

    fn states(&self) -> [BfdState; 2] {
        self.sessions.each_ref().map(BfdSession::state)
    }
}

#[test]
fn lost_path_is_detected_after_three_intervals() {
    for lost in [[false, false], [false, true]] {
        let mut pair = Pair::new();
        pair.run(Duration::from_secs(7));
        assert_eq!(pair.states(), [BfdState::Up; 2]);
        assert!(pair.sessions.iter().all(|session| !session.is_polling));
        pair.sent = 0;
        pair.run(Duration::from_secs(10));
        // 100 from each session, up to 25 % more because of the jitter.
        assert!((200..=270).contains(&pair.sent), "{}", pair.sent);

        pair.is_connected = lost;
        pair.run(INTERVAL * 2);
        assert_eq!(pair.states(), [BfdState::Up; 2]);
        pair.run(INTERVAL * 2);
        // If one direction works, the peer reports that it receives nothing.
        assert_eq!(pair.states(), [BfdState::Down; 2], "{lost:?}");
        pair.sent = 0;
        pair.run(Duration::from_secs(10));
        // One per second from each session, and the replies to those that arrive.
        assert!(pair.sent < 45, "{} packets while down", pair.sent);

        pair.is_connected = [true; 2];
        pair.run(Duration::from_secs(3));
        assert_eq!(pair.states(), [BfdState::Up; 2]);
    }
}

#[test]
fn session_outlives_a_restart_of_the_process() {
    let mut pair = Pair::new();
    pair.run(Duration::from_secs(7));
    let packet = pair.sessions[0].suspend(Duration::from_secs(60)).unwrap();
    pair.pass(0, &packet);
    pair.is_connected[0] = false;
    pair.sessions[0] = session(1, pair.now);
    pair.run(Duration::from_millis(1900));
    assert_eq!(pair.states(), [BfdState::Up; 2]);
    pair.is_connected[0] = true;
    pair.run(Duration::from_secs(1));
    assert_eq!(pair.states(), [BfdState::Up; 2]);
    // The interval is short again.
    pair.is_connected[0] = false;
    pair.run(INTERVAL * 4);
    assert_eq!(pair.states()[1], BfdState::Down);
}

/// After a restart of the host, the discriminator differs. A reload can change the interval.
#[test]
fn session_is_continued_with_any_interval_and_discriminator() {
    let intervals = [50, 1000, 4000, 60_000].map(Duration::from_millis);
    for (before, after) in intervals.iter().flat_map(|a| intervals.map(|b| (*a, b))) {
        for (discriminator, pause) in [(1, 0), (1, 119), (3, 60)] {
            let mut pair = Pair::new();
            pair.sessions[0] = BfdSession::new(before, NonZeroU32::MIN, pair.now);
            pair.run(Duration::from_secs(70));
            pair.has_flapped = false;
            let discriminator = NonZeroU32::new(discriminator).unwrap();
            let next = |now| BfdSession::new(after, discriminator, now);
            pair.restart(Duration::from_secs(pause), next);
            // A second restart, before the first packet.
            pair.restart(Duration::ZERO, next);
            pair.run(Duration::from_secs(400));
            assert!(!pair.has_flapped, "{before:?} {after:?} {pause}");
            assert_eq!(pair.states(), [BfdState::Up; 2]);
        }
    }
}

#[test]
fn retained_session_lasts_until_the_peer_ends_it() {
    let mut pair = Pair::new();
    pair.run(Duration::from_secs(7));
    pair.has_flapped = false;
    pair.restart(INTERVAL, |now| BfdSession::retained(NonZeroU32::MIN, now));
    pair.run(Duration::from_secs(1000));
    pair.is_connected = [false; 2];
    pair.run(Duration::from_secs(90));
    assert!(!pair.has_flapped && !pair.sessions[0].has_ended());
    let end = pair.sessions[1].shut_down();
    pair.sessions[0].receive(&end, pair.now);
    assert!(pair.sessions[0].has_ended());

    let mut unanswered = BfdSession::retained(NonZeroU32::MIN, pair.now);
    assert!(!unanswered.has_ended());
    assert_eq!(unanswered.advance(pair.now + RETAINED_DETECTION_TIME), None);
    assert!(unanswered.has_ended());
}

/// The peer may ask for fewer packets, or for none.
#[test]
fn send_rate_follows_the_peers_receive_interval_and_demand_mode() {
    let count = |receive_interval: u64, has_demand_mode| {
        let now = Instant::now();
        let mut session = session(1, now);
        let packet = |state, peer_discriminator| Packet {
            diagnostic: 0,
            state,
            is_poll: false,
            is_final: true,
            has_demand_mode,
            multiplier: 255,
            own_discriminator: 9,
            peer_discriminator,
            min_send_interval: Duration::from_secs(1),
            min_receive_interval: Duration::from_millis(receive_interval),
        };
        session.receive(&packet(BfdState::Down, 0).encode(), now);
        session.receive(&packet(BfdState::Up, 1).encode(), now);
        assert_eq!(session.state(), BfdState::Up);
        let milliseconds = (0..10_000).map(|time| now + Duration::from_millis(time));
        milliseconds
            .filter_map(|now| session.advance(now))
            .filter(|packet| packet[8..12] == [0, 0, 0, 9])
            .count()
    };
    assert!((100..=135).contains(&count(10, false)));
    assert!((10..=15).contains(&count(1000, false)));
    // Only the changed state.
    assert_eq!(count(0, false), 1);
    assert_eq!(count(10, true), 1);
}

/// RFC 5880, section 6.8.6.
#[test]
fn invalid_packets_are_discarded() {
    let now = Instant::now();
    let valid = Packet {
        own_discriminator: 7,
        ..session(7, now).packet()
    }
    .encode();
    let receive = |bytes: &[u8]| {
        let mut session = session(1, now);
        session.receive(bytes, now);
        session.state()
    };
    assert_eq!(receive(&valid), BfdState::Init);
    let with = |index: usize, value: u8| {
        let mut packet = valid;
        packet[index] = value;
        packet
    };
    for (packet, reason) in [
        (with(0, 0), "version 0"),
        (with(0, 2 << 5), "version 2"),
        (with(1, 0x40 | 0x01), "multipoint"),
        (with(1, 0x40 | 0x04), "authentication is not used"),
        (with(1, 0xc0), "up without a discriminator"),
        (with(2, 0), "multiplier 0"),
        (with(3, 23), "length below 24"),
        (with(3, 25), "length above that of the datagram"),
        (with(7, 0), "no discriminator"),
    ] {
        assert_eq!(receive(&packet), BfdState::Down, "{reason}");
    }
    assert_eq!(receive(&valid[..23]), BfdState::Down);

    let mut pair = Pair::new();
    pair.run(Duration::from_secs(7));
    pair.sessions[0].receive(&with(11, 5), pair.now);
    assert_eq!(pair.states(), [BfdState::Up; 2], "another session");
}
