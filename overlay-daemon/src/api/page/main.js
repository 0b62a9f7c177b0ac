// Switches between the node view and the map, and refreshes them.
const INTERVAL_MS = 2000;
let since = null;
const isMapOpen = () => /^#map(&|$)/.test(location.hash);

function draw() {
  $('node-view').hidden = isMapOpen();
  $('map-view').hidden = !isMapOpen();
  attributes($('node-link'), { 'aria-current': !isMapOpen() });
  attributes($('map-link'), { 'aria-current': isMapOpen() });
  if (!status) return;
  head();
  if (isMapOpen()) showMap();
  else drawNode();
}
function read() {
  chosen = new URLSearchParams(location.hash.slice(1)).get('node') ?? '';
  draw();
}
async function poll() {
  try {
    [status, events, pods] = await Promise.all([ask('status'), ask('events'), ask('pods')]);
    services = $('services')?.open ? await ask('services').catch(() => null) : null;
    if (pods && !isMapOpen()) [podNames, networks] = await Promise.all([ask('pods/names').catch(() => []), askNetworks()]);
    since = new Date();
    sample();
    $('stale').hidden = true;
    text($('live'), `live, ${since.toLocaleTimeString('en-GB')}`);
    draw();
  } catch (error) {
    $('stale').hidden = false;
    text($('stale'), since ? `The daemon does not respond (${error.message}). Last update: ${since.toLocaleTimeString('en-GB')}.`
      : `The daemon does not respond (${error.message}): is \`heddle daemon\` running?`);
    text($('live'), 'not live');
  }
}
async function live() {
  if (!document.hidden) await poll();
  setTimeout(live, INTERVAL_MS);
}
$('mesh').addEventListener('keydown', move);
$('filter').addEventListener('input', draw);
addEventListener('hashchange', read);
document.addEventListener('visibilitychange', () => { if (!document.hidden) poll(); });
new ResizeObserver(() => requestAnimationFrame(draw)).observe(document.body);
legend();
read();
live();
