// Wording that differs between Kubernetes and plain hosts. The daemon passes its configuration in
// the body's data attributes.
const IS_KUBERNETES = document.body.dataset.kubernetes === '1';
const HAS_NETWORKS = document.body.dataset.networks === '1';
const TERMS = IS_KUBERNETES ? {
  pod: 'pod', workload: 'workload', namespace: 'namespace', cidr: 'subnet', service: 'Service',
  routine: 'probes and DNS', routineHidden: 'Probes and DNS are hidden.', searched: 'workload, port, Service, policy',
} : {
  pod: 'container', workload: 'container', namespace: 'network', cidr: 'subnet', service: 'via',
  routine: 'DNS queries', routineHidden: 'DNS queries are hidden.', searched: 'container, network, port',
};
text($('map-link'), `Map of ${TERMS.workload}s`);
text($('pods-title'), IS_KUBERNETES ? 'Pods' : 'Containers');
text($('map-routine'), TERMS.routine);
attributes($('map-filter'), { placeholder: TERMS.searched });
attributes($('map-namespace'), { 'aria-label': TERMS.namespace });
$('map-kubectl').hidden = !IS_KUBERNETES;

/**
 * The SSH command that forwards a local port to the page's socket. sshd connects as the logged-in
 * user, hence the chown. `cat` keeps the session open until Ctrl-C.
 */
function forwardCommand(port, address) {
  const socket = '/run/heddle/page.sock';
  return `ssh -t -L ${port}:${socket} ${address} 'sudo chown $USER ${socket} && cat'`;
}
