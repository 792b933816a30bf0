// Health issues of nodes and virtual hosts, as reported by `warren doctor`.

import { get } from '../api.js';
import { element } from '../elements.js';
import { counted } from '../format.js';
import { marker } from '../layout.js';

/** Number of issues to show before collapsing the rest. */
const SHOWN = 10;

/** Returns a message for each health issue in the cluster. Requires the `monitoring` tag. */
export async function loadNodeProblems(signal) {
  const [problems, members, { demoted }] = await Promise.all([
    get('warren/problems', {}, signal),
    get('warren/members', {}, signal),
    get('warren/backup', {}, signal),
  ]);
  const voters = members.filter(({ role }) => role !== 'learner').length;
  const listed = members.find(({ role }) => role === 'leader')?.listed_nodes;
  return [
    demoted && 'This broker is demoted and refuses clients.',
    ...members.map(({ name, answers }) => !answers && `${name} is unresponsive and is not replicating messages.`),
    voters < listed && `Only ${voters} of the cluster’s ${listed} nodes can vote.`,
    ...problems.map(({ node, message }) => `${node}: ${message}`),
  ].filter(Boolean);
}

export function vhostProblems({ name, publishers_blocked: isBlocked, warnings }) {
  const problems = warnings.map(({ message }) => `${message[0].toUpperCase()}${message.slice(1)}.`);
  if (isBlocked) problems.unshift(`Virtual host ${name} has reached max-stored-bytes and is refusing new messages.`);
  return problems;
}

export function problemList(problems, noun = 'health issue', severity = 'critical', shown = SHOWN) {
  if (!problems.length) return null;
  const list = (items) =>
    element(
      'ul',
      {},
      items.map((item) => element('li', {}, item)),
    );
  const rest = problems.slice(shown);
  return element(
    'section',
    { class: `alarm ${severity}` },
    element('h2', {}, marker(severity), counted(problems.length, noun)),
    list(problems.slice(0, shown)),
    rest.length > 0 && element('details', {}, element('summary', {}, `${rest.length} more`), list(rest)),
  );
}
