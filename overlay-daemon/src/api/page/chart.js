// Round trip times and losses over time.
// Samples are collected while the page is open, and kept for up to an hour.
const SAMPLE_MS = 10000, MAX_SAMPLES = 360;
const samples = new Map();
let sampled = 0;
function sample() {
  if (Date.now() - sampled < SAMPLE_MS) return;
  sampled = Date.now();
  for (const name of samples.keys()) if (!Object.hasOwn(status.peers, name)) samples.delete(name);
  for (const [name, { rtt_us, loss_percent }] of Object.entries(status.peers)) {
    if (!samples.has(name)) samples.set(name, []);
    const all = samples.get(name);
    all.push({ at: sampled, rtt_us, loss_percent });
    if (all.length > MAX_SAMPLES) all.shift();
  }
}
/** Plots the round trip times, with marks below the line where probes were lost. */
function chart(name) {
  const all = samples.get(name) || [], known = all.filter(one => has(one.rtt_us)), wide = 360, tall = 60;
  if (!known.length) return [];
  const most = Math.max(...known.map(one => one.rtt_us)), first = all[0].at, span = Math.max(all.at(-1).at - first, SAMPLE_MS);
  const x = one => ((one.at - first) / span * wide).toFixed(1), y = one => (tall - 14 - one.rtt_us / most * (tall - 18)).toFixed(1);
  const lost = all.filter(one => one.loss_percent > 0), minutes = Math.max(1, Math.round(span / 60000));
  const about = `RTT of the last ${minutes} min: at most ${rtt(most)}; probes were lost in ${lost.length} of ${all.length} samples`;
  return [html('p', { class: 'soft' }, about), svg('svg', { class: 'chart', viewBox: `0 0 ${wide} ${tall}`, role: 'img', 'aria-label': about },
    svg('path', { d: known.map((one, i) => `${i ? 'L' : 'M'}${x(one)} ${y(one)}`).join('') + 'h1' }),
    svg('path', { class: 'lost', d: lost.map(one => `M${x(one)} ${tall - 6}h2`).join('') }))];
}
