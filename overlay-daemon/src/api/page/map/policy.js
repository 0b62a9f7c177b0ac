// Shows the policies that allowed or refused a connection, with their content.
const CLUSTER_POLICY = 'ClusterNetworkPolicy/';

/** `objects` is the `policy/objects` response, an Error, or null while the request is pending. */
function policyPart(name, objects) {
  const isClusterWide = name.startsWith(CLUSTER_POLICY);
  const title = html('h3', {}, isClusterWide ? name.replace('/', ' ') : 'NetworkPolicy ' + name);
  const note = about => [title, html('p', { class: 'soft' }, about)];
  if (!objects) return note('loading');
  if (objects instanceof Error) return note(`Its content is not available (${objects.message}).`);
  const found = isClusterWide ? objects.cluster_policies.find(({ metadata }) => CLUSTER_POLICY + metadata.name === name)
    : objects.policies.find(({ metadata }) => qualified(metadata) === name);
  return found ? [title, html('pre', {}, yamlLines(found.spec).join('\n'))] : note('It no longer exists.');
}
const policyAge = objects => objects?.outdated ? `The policies may be outdated: ${objects.outdated}`
  : 'Policies are shown as they are now. They may have changed since the connection.';

/** Formats a JSON value as block-style YAML, omitting null fields. */
function yamlLines(value) {
  if (typeof value !== 'object') return [yamlScalar(value)];
  if (Array.isArray(value))
    return value.length ? value.flatMap(item => yamlLines(item).map((row, i) => (i ? '  ' : '- ') + row)) : ['[]'];
  const fields = Object.entries(value ?? {}).filter(([, field]) => has(field));
  return !fields.length ? ['{}'] : fields.flatMap(([name, field]) => {
    const key = yamlScalar(name), inner = yamlLines(field);
    if (typeof field !== 'object' || ['{}', '[]'].includes(inner[0])) return [`${key}: ${inner[0]}`];
    return [key + ':', ...inner.map(row => (Array.isArray(field) ? '' : '  ') + row)];
  });
}
function yamlScalar(value) {
  const isPlain = /^[a-z][\w./-]*$/i.test(value) && !/^(y|n|yes|no|on|off|true|false|null)$/i.test(value);
  return typeof value === 'string' && isPlain ? value : JSON.stringify(value);
}
