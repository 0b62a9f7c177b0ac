// The states and paths of peers, in words and symbols.
const STATES = {
  established: 'probes are answered',
  probing: 'not enough probes yet',
  waiting: `no ${TERMS.cidr} yet`,
  suspect: 'the daemon missed a recent probe',
  down: 'the daemon does not respond; kernel state is kept for the grace period',
  unreachable: 'programmed, but no probe is answered',
  failed: 'the peer cannot be programmed',
};
const PATHS = {
  vxlan: 'through a VXLAN tunnel', direct: 'without encapsulation, in the same layer 2 network',
  native: 'without encapsulation, through the routers of the underlay', wireguard: 'encrypted by WireGuard',
  'direct+vxlan': 'one family direct, the other by VXLAN', none: 'no path',
};
const WORST = ['failed', 'unreachable', 'down', 'suspect', 'waiting', 'probing', 'established'];
function rtt(us) {
  if (!has(us)) return '–';
  return us < 1000 ? us + ' µs' : (us / 1000).toPrecision(us < 100000 ? 3 : 4) + ' ms';
}
const loss = peer => has(peer.loss_percent) ? peer.loss_percent + ' % lost' : 'loss unknown';
/** The CSS class for a peer's state, which selects the colour and line style. */
function quality(peer) {
  if (['unreachable', 'down', 'failed'].includes(peer.state)) return 'dead';
  if (['waiting', 'probing'].includes(peer.state)) return 'wait';
  if (peer.loss_percent > 0 || peer.state === 'suspect') return 'lossy';
  return peer.rtt_us < 1000 ? 'fast' : peer.rtt_us < 20000 ? 'mid' : 'slow';
}
function summary(peer) {
  return peer.state === 'established' ? rtt(peer.rtt_us) + (peer.loss_percent ? ', ' + loss(peer) : '') : peer.state;
}
function spoken(name, peer) {
  return `${name}: ${peer.state}, path ${peer.path}, RTT ${rtt(peer.rtt_us)}, ${loss(peer)}, MTU ${or(peer.mtu)}`;
}

/* Symbols: each state has a different shape. */
const BOX = 'M-11-11h22v22h-22z', CIRCLE = 'M-12 0a12 12 0 1 0 24 0a12 12 0 1 0-24 0z';
const SIGNS = {
  established: [CIRCLE, 'full', 'M-5 0l4 4l7-8', 'mark on'],
  probing: [CIRCLE, 'fill', 'M-5 0h.1M0 0h.1M5 0h.1', 'mark'],
  waiting: [CIRCLE, 'fill', 'M0-6v6l4 3', 'mark'],
  suspect: ['M0-14l14 14l-14 14l-14-14z', 'fill', 'M-3-4a3.5 3.5 0 1 1 4 4q-1 .5-1 2M0 6h.1', 'mark'],
  down: [BOX, 'fill', 'M-5 0h10', 'mark'],
  unreachable: [BOX, 'full', 'M-5-5l10 10M-5 5l10-10', 'mark on'],
  failed: ['M0-14l14 25h-28z', 'full', 'M0-5v7M0 6h.1', 'mark on'],
};
function sign(state) {
  const [shape, inside, mark, kind] = SIGNS[state] || SIGNS.probing;
  return [svg('path', { d: shape, class: inside }), svg('path', { d: mark, class: kind })];
}
/**
 * Draws a path: a double line for VXLAN, a single line for direct routing, three lines for both,
 * and a thick line for WireGuard.
 */
function way(path, d) {
  const line = kind => svg('path', { d, class: 'way ' + kind });
  return {
    vxlan: () => [line('tube'), line('bore')],
    'direct+vxlan': () => [line('tube'), line('bore'), line('core')],
    direct: () => [line('')],
    native: () => [line('')],
    wireguard: () => [line('tube')],
  }[path]?.() || [];
}
