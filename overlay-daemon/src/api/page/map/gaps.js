// What the map does not show: nodes that have not reported, and connections that were not recorded.
const MAX_NAMED_NODES = 5;

function mapGaps({ nodes, missing, omitted }) {
  const names = some => some.slice(0, MAX_NAMED_NODES).map(({ node }) => node).join(', ')
    + (some.length > MAX_NAMED_NODES ? ` and ${some.length - MAX_NAMED_NODES} more` : '');
  const without = nodes.filter(({ history }) => !history), paused = nodes.filter(({ gaps }) => gaps.length);
  const sum = key => total(nodes, node => node[key]), where = without.length === nodes.length ? 'all nodes' : names(without);
  const causes = [...grouped(missing, ({ cause }) => cause)].slice(0, MAX_NAMED_NODES);
  const others = missing.length - total(causes, ([, some]) => some.length);
  const problems = [...causes.map(([cause, some]) => `Missing from the map: ${names(some)}: ${cause}`),
    others && `Missing for other causes: ${counted(others, 'node')}.`];
  const notes = [
    without.length && `The history is off on ${where}: only refused connections are recorded there. Set flow_history = true to see allowed ones.`,
    paused.length && `The records of ${names(paused)} have gaps.`,
    sum('suppressed') && `Not recorded because of the rate limit: ${counted(sum('suppressed'), 'refused packet')}.`,
    sum('lost') && `Lost in the kernel: ${counted(sum('lost'), 'report')}.`,
    sum('evicted') && `Removed from full histories: ${counted(sum('evicted'), 'flow')}.`,
    omitted && `Left out because the map is full: ${counted(omitted, 'older connection')}. Select a shorter period.`,
  ].filter(Boolean);
  return [...problems.filter(Boolean).map(about => html('p', { class: 'problem' }, about)),
    ...notes.length ? [html('p', { class: 'problem note' }, notes.join(' '))] : []];
}
