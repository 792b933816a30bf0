// The nodes of the cluster with their roles, versions and resources.

import { get, send } from '../api.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { textField } from '../fields.js';
import { bytes, count, counted, duration } from '../format.js';
import { actions, button, heading, hint, link, marked, section, table } from '../layout.js';
import { END_OF_CONNECTION } from './connections.js';
import { loadNodeProblems, problemList } from './problems.js';

export const nodes = {
  title: 'Nodes',
  needs: 'monitoring',
  async load(_, signal) {
    const [all, members, overview, problems, memory] = await Promise.all([
      get('nodes', {}, signal),
      get('warren/members', {}, signal),
      get('overview', {}, signal),
      loadNodeProblems(signal),
      get('warren/memory', {}, signal),
    ]);
    return { list: withRoles(all, members, overview.product_version), listeners: overview.listeners, problems, memory };
  },
  render: ({ list, listeners, problems, memory }, { user, cluster, alarms }) => [
    heading(
      'Nodes',
      user.has('administrator') &&
        actions(
          button('Rename the cluster', () => rename(cluster)),
          list.length > 1 && button('Change the leader', transferLeadership),
        ),
    ),
    problemList(problems),
    table(
      ['Node', 'Role', 'Version', 'State', '#Memory', '#Disk free', '#Open files', '#Uptime'],
      list.map((node) => nodeRow(node, alarms)),
    ),
    hint(
      list.length > 1
        ? 'The leader serves all queues. Followers replicate the message log and forward clients to the leader. A leader restarts when it steps down, which resets its uptime.'
        : 'This broker has no replicas.',
    ),
    memorySection(memory, list[0].name),
    section(
      `Ports on ${list[0].name}`,
      table(
        ['Protocol', 'Address', '#Port'],
        listeners.map(({ protocol, ip_address: address, port }) => [protocol, address, port]),
      ),
    ),
  ],
};

const MEMORY_CLASSES = {
  connections: 'Connections, channels and consumers',
  incomplete_input: 'Incomplete messages and transactions',
  unprocessed_input: 'Input from waiting clients',
  publishes: 'Publishes on their way to queues',
  output: 'Unread deliveries',
  dead_letters: 'Dead letters in flight',
  shovels: 'Shovels',
  tasks: 'API requests and background tasks',
  essential: 'Logins and compaction',
};

function memorySection(memory, node) {
  return section(
    `Memory on ${node}`,
    hint(
      `${bytes(memory.in_use)} of ${bytes(memory.limit)} in use, and ${bytes(memory.backlog_reserve)} reserved for the backlog. ` +
        `Publishers are blocked at ${bytes(memory.watermark)}.`,
    ),
    table(
      ['Virtual host', '#Messages', '#Queues and bindings', '#Clients'],
      memory.vhosts.map((vhost) => [vhost.name, bytes(vhost.messages), bytes(vhost.topology), bytes(vhost.clients)]),
    ),
    memory.connections.length > 0 &&
      table(
        ['Largest connections', 'User', 'Virtual host', '#Memory'],
        memory.connections.map(({ name, user, vhost, used }) => [
          link(['connections', name], name),
          user,
          vhost,
          bytes(used),
        ]),
      ),
    table(
      ['Budget', '#Used', '#Available'],
      memory.classes.map(({ name, used, limit }) => [MEMORY_CLASSES[name] ?? name, bytes(used), bytes(limit)]),
    ),
  );
}

/** Joins nodes with cluster members by position, because followers that share a host can have the same name. */
function withRoles([leader, ...others], members, release) {
  const followers = members
    .filter(({ role }) => role !== 'leader')
    .map((member, index) => {
      const resources = others[index]?.name === member.name ? others[index] : {};
      return { ...resources, ...member };
    });
  const own = members.find(({ role }) => role === 'leader') ?? { role: 'single node' };
  return [{ ...own, ...leader, release, answers: true }, ...followers];
}

function nodeRow(node, alarms) {
  const hasResources = 'uptime' in node;
  return [
    [element('span', { class: 'name' }, node.name), node.address && hint(node.address)],
    node.role,
    node.release ?? 'unknown',
    state(node, alarms),
    hasResources && [bytes(node.mem_used), hint(`of ${bytes(node.mem_limit)}`)],
    hasResources && [bytes(node.disk_free), hint(`alarm at ${bytes(node.disk_free_limit)}`)],
    hasResources && [count(node.fd_used), hint(`of ${count(node.fd_total)}`)],
    hasResources && duration(node.uptime / 1000),
  ];
}

function state(node, alarms) {
  if (!node.answers) return marked('critical', 'Unresponsive');
  if (node.mem_alarm) return marked('critical', 'Memory alarm');
  // A follower's disk alarm is also raised on the leader, so find the node that caused it.
  const cause = alarms.find(({ resource }) => resource === 'disk')?.node;
  if (cause === node.name) return marked('critical', 'Disk alarm');
  if (cause && node.role === 'leader') return marked('critical', 'Blocking publishers');
  if (node.disk_free_alarm) return marked('critical', 'Disk alarm');
  if (node.problems?.length) return marked('warning', counted(node.problems.length, 'health issue'));
  if (node.lag > 0) return marked('notice', `${counted(node.lag, 'record')} behind`);
  return marked('fine', 'Running');
}

function rename(current) {
  ask({
    title: 'Rename the cluster',
    fields: textField('Name', 'name', { value: current, required: true }),
    action: 'Save',
    run: ({ name }) => send('PUT', 'cluster-name', { name }),
  });
}

function transferLeadership() {
  ask({
    title: 'Transfer leadership to another node?',
    consequence:
      'All clients will have to reconnect, and you will have to log in again. Non-durable queues and their messages will be deleted.',
    sideEffects: END_OF_CONNECTION,
    action: 'Change the leader',
    isDangerous: true,
    run: () => send('PUT', 'warren/transfer-leadership').then(() => 'Leadership transfer requested.'),
  });
}
