// What differs between Kubernetes and plain hosts. The daemon writes its configuration into the
// attributes of the body.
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
 * sshd connects to the socket as the user who has logged in. `cat` keeps the session open until
 * Ctrl-C.
 */
function forwardCommand(port, address) {
  const socket = '/run/heddle/page.sock';
  return `ssh -t -L ${port}:${socket} ${address} 'sudo chown $USER ${socket} && cat'`;
}
