// Details of the selected node.
const MAX_SERVICES = 100;
/**
 * Links to a peer's page. If this page was opened by the node's name or address, the link uses the
 * same port on the peer. On localhost, it uses a port that SSH has to forward.
 */
function pageOf(name, peer) {
  if (!peer.endpoint) return [];
  const url = new URL('/', location), host = address => address.includes(':') ? `[${address}]` : address;
  const link = text => html('a', { id: 'peer-page', href: url }, text);
  if ([status.node.toLowerCase(), ...status.endpoints.map(host)].includes(location.hostname)) {
    url.hostname = host(peer.endpoint);
    return [['page', link(url.host)]];
  }
  if (!['localhost', '127.0.0.1', '[::1]'].includes(location.hostname)) return [];
  url.port = (Number(location.port) || 9946) + 1 + Object.keys(status.peers).indexOf(name);
  return [['page', [link(url.host), ' after ', html('code', {}, forwardCommand(url.port, peer.endpoint))]]];
}
function policies(state) {
  return state ? state.problem || `applied to ${state.isolated_pods} pods` : null;
}
function serviceCounts(state) {
  return state && `${state.services} ${state.in_force ? '' : 'not '}applied, ${state.frontends} frontends, ${state.endpoints} endpoints`
    + (state.problems ? `, ${state.problems} problems` : '');
}
function serviceSummary({ ports, external_addresses, problems }) {
  const used = ({ endpoints }) => `${endpoints.filter(endpoint => !endpoint.unused).length} of ${endpoints.length} endpoints in use`;
  const announcers = ({ holder, bgp_peers }) => [holder, bgp_peers.length && 'BGP'].filter(Boolean).join(' and ');
  return [...ports.map(port => `${port.port}/${port.protocol}: ${used(port)}`),
    ...external_addresses.filter(announcers).map(external => `${external.address} announced by ${announcers(external)}`),
    ...problems.map(problem => problem.text)].join('; ');
}
/**
 * Lists the first MAX_SERVICES Services, which are fetched only while the list is open. As with the
 * pods, only root can read them.
 */
function serviceList() {
  if (!pods || !status.services) return [];
  const listed = services?.services.slice(0, MAX_SERVICES) || [], more = services ? status.services.services - listed.length : 0;
  const rows = facts(listed.map(service => [short(service.name, 30), serviceSummary(service)]));
  const rest = html('p', { class: 'soft' }, !services ? 'loading' : more > 0 ? `heddle services lists ${more} more` : '');
  return [folded('services', `${status.services.services} Services`, html('div', {}, rows, rest))];
}
function session(peer) {
  return ['BGP peer', `${peer.address}: ${peer.state}${peer.bfd ? ', BFD ' + peer.bfd : ''}, announced ${peer.prefixes.join(', ') || 'nothing'}`];
}
function encryption({ tunnel, path, pending_encryption }) {
  if (pending_encryption) return 'not encrypted yet: no WireGuard handshake has succeeded';
  if (!tunnel) return path === 'none' ? null : 'not encrypted within trusted networks';
  const handshake = has(tunnel.handshake_s) ? `handshake ${tunnel.handshake_s} s ago` : 'no handshake';
  return `${handshake}, ${tunnel.received_bytes} bytes received, ${tunnel.sent_bytes} sent`;
}
function encryptionSetting(state) {
  return state ? `${state.mode === 'required' ? 'required' : 'auto'}, public key ${state.public_key}` : 'auto, WireGuard is not running';
}
let detailed = '';
function detail() {
  const peer = Object.hasOwn(status.peers, chosen) ? status.peers[chosen] : null, name = peer ? chosen : status.node;
  const pairs = peer ? [
    ['state', `${peer.state}: ${STATES[peer.state] || ''}`], ['reason', peer.reason],
    ['path', `${peer.path}: ${PATHS[peer.path] || ''}`], ['endpoint', or(peer.endpoint)],
    ['RTT', rtt(peer.rtt_us)], ['loss', or(peer.loss_percent, ' %') + ' of the last ten probes'],
    ['MTU', or(peer.mtu, ' bytes')], [`${TERMS.cidr}s`, peer.pod_cidrs.join(', ') || 'none'],
    ['encryption', encryption(peer)], ['untrusted', peer.encryption_reason],
    ['route', peer.tunnel && (peer.relay ? `through ${peer.relay.node}: ${peer.relay.reason}` : 'direct')],
  ] : [
    ['state', status.ready ? 'ready' : 'not ready'], [`${TERMS.cidr}s`, status.pod_cidrs.join(', ') || 'none'],
    ['underlay', [status.underlay || 'none', ...status.endpoints].join(', ')], ['MTU', or(status.mtu, ' bytes')],
    ['conflist', status.conflist || 'not in place'], ['peers', Object.keys(status.peers).length],
    ['kernel', `${status.writes} changes since the start`], ['version', 'heddle ' + status.version],
    ['encryption', encryptionSetting(status.encryption)], ['trusted', status.trust && (status.trust.networks.join(', ') || 'none')],
    ['policies', policies(status.network_policy)], ['services', serviceCounts(status.services)],
    ...(status.bgp || []).map(session),
    ...Object.entries(status.drops || {}).map(([reason, count]) => ['dropped', `${count} packets in the last 10 seconds: ${reason}`]),
    ...(status.warnings || []).map(warning => ['warning', withCode(`${warning.text}: ${warning.remedy}`)]),
    ...status.notes.map(note => ['note', withCode(note)]),
  ];
  const about = peer ? events.filter(event => event.object === name).slice(-5).reverse() : [];
  const now = JSON.stringify([name, pairs, about, peer ? sampled : [!pods, services]],
    (_, value) => value instanceof Element ? value.textContent : value);
  if (now === detailed) return;
  detailed = now;
  text($('detail-title'), peer ? name : name + ' (this node)');
  replace($('detail'), facts([...pairs.filter(([, value]) => has(value)), ...(peer ? pageOf(name, peer) : [])]),
    ...(peer ? chart(name) : serviceList()),
    ...about.length ? [folded('peer-events', 'Its last events', html('ol', {}, ...about.map(line)))] : []);
}
