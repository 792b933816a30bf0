// The migration of virtual hosts from another broker: its plan, its steps and its progress.

import { get, send } from '../api.js';
import { ask } from '../dialog.js';
import { filled, folded, numberField, row, textArea, textField } from '../fields.js';
import { count, counted, duration } from '../format.js';
import {
  actions,
  button,
  diagnosis,
  empty,
  exactText,
  heading,
  hint,
  pageOf,
  pager,
  pairs,
  qualified,
  section,
  table,
} from '../layout.js';
import { problemList } from './problems.js';

const TARGET = 'warren/migration';

const SERVING = {
  source: 'The source serves the clients.',
  neither: 'Clients wait while the backlog moves.',
  destination: 'This broker serves the clients.',
};

/** The steps that can follow each step. */
const NEXT_STEPS = { prepare: ['Switch', 'Undo'], switch: ['Undo', 'Finish'], undo: ['Switch', 'Finish'], finish: [] };

/** The last `plan` with its `source`. That has a password, so it stays only while this view is in front. */
let planned = null;
addEventListener('hashchange', () => {
  planned = null;
});

export const migration = {
  title: 'Migration',
  needs: 'monitoring',
  load: (_, signal) => get(TARGET, {}, signal),
  render: (status, place) => [
    heading('Migration', place.user.has('administrator') && stepButtons(status)),
    planned && planSection(planned),
    status && progress(status, place),
    !status &&
      !planned &&
      empty('No migration runs. It moves virtual hosts with their messages from RabbitMQ or Warren to this broker.'),
    hint('If a MessageQueue has spec.migrateFrom, request the steps there.'),
  ],
};

/** Returns the names of the virtual hosts that a migration copies from a source that still serves them. */
export async function loadCopiedVhosts(signal) {
  const status = await get(TARGET, { columns: 'serving,step,vhosts' }, signal);
  return status?.serving === 'source' && status.step !== 'finish' ? status.vhosts : [];
}

export function copyNotice(vhosts) {
  if (!vhosts.length) return null;
  const names = vhosts.length > 3 ? counted(vhosts.length, 'virtual host') : vhosts.join(', ');
  return `A migration copies the definitions and users of ${names} from another broker. Change them there: it overwrites changes here.`;
}

function stepButtons(status) {
  const steps = status ? NEXT_STEPS[status.step] : [];
  if (!steps.length) return button('Plan a migration', plan, { class: 'primary' });
  return actions(steps.map((label) => button(label, () => requestStep(label, status))));
}

function progress({ source, vhosts, step, phase, serving, problem, complete, losses, warnings, queues }, place) {
  const page = pageOf(
    queues.filter(({ messages, reason }) => messages !== 0 || reason),
    place.query,
  );
  let severity = complete ? 'fine' : 'notice';
  if (problem || losses.length) severity = 'critical';
  const outcome = losses.length
    ? 'Messages are lost.'
    : `The step ${step} is ${complete ? 'complete' : 'not complete'}.`;
  return [
    diagnosis({ severity, explanation: `${outcome} ${SERVING[serving]}`, remedy: problem }),
    pairs({ Source: source, 'Virtual hosts': vhosts.join(', '), Phase: phase }),
    problemList(losses, 'loss report'),
    problemList(warnings, 'warning', 'warning'),
    page.items.length > 0 &&
      table(
        ['Queue', 'State', '#Messages'],
        page.items.map((queue) => [
          qualified(queue.name, queue.vhost),
          queue.reason ?? queue.state,
          queue.messages === null ? 'unknown' : count(queue.messages),
        ]),
      ),
    pager(page, place),
  ];
}

function plan() {
  ask({
    title: 'Plan a migration',
    consequence: 'The plan changes no broker.',
    fields: [
      textField('Management URL of the source', 'management_uri', {
        required: true,
        placeholder: 'http://old-rabbitmq:15672',
        help: 'The switch must not change where this address leads.',
      }),
      row(
        textField('Administrator', 'username', { required: true }),
        textField('Password', 'password', { required: true, type: 'password', autocomplete: 'new-password' }),
      ),
      textArea('Virtual hosts', 'vhosts', { rows: 2, help: 'One in each line. An empty field selects all.' }),
      folded(
        'AMQP port and TLS',
        textField('AMQP URI', 'amqp_uri', { placeholder: 'amqps://old-rabbitmq:5671' }),
        textArea('CA certificates in PEM', 'ca_certificates', { rows: 2 }),
      ),
    ],
    action: 'Plan',
    async run({ management_uri: address, vhosts, ...values }) {
      // An address from the browser's bar ends with a view, such as #/queues.
      const source = {
        ...filled(values),
        management_uri: address.split('#')[0],
        vhosts: vhosts.split('\n').filter(Boolean),
      };
      planned = { source, plan: await send('POST', `${TARGET}/plan`, source) };
    },
  });
}

function planSection({ source, plan: { product, vhosts, users, seconds, warnings, blockers } }) {
  const columns = ['Exchanges', 'Queues', 'Bindings', 'Policies', 'Messages', 'Connections'];
  const prepareButton = button('Prepare', () => prepare(source, vhosts), { disabled: blockers.length > 0 });
  return section(
    [`Plan for ${product} at ${source.management_uri}`, prepareButton],
    problemList(blockers, 'blocker'),
    problemList(warnings, 'warning', 'warning'),
    table(
      ['Virtual host', ...columns.map((label) => `#${label}`)],
      vhosts.map((vhost) => [exactText(vhost.name), ...columns.map((label) => count(vhost[label.toLowerCase()]))]),
    ),
    hint(`${counted(users, 'user')} will be copied. The backlog needs about ${duration(seconds)}.`),
  );
}

function prepare(source, vhosts) {
  ask({
    title: 'Prepare the migration?',
    consequence:
      'This broker copies the definitions and follows their changes. The copy refuses clients, and the source stays unchanged.',
    fields: pairs({ 'Virtual hosts': vhosts.map(({ name }) => name).join(', ') }),
    action: 'Prepare',
    async run() {
      await send('PUT', TARGET, { step: 'prepare', source });
      planned = null;
    },
  });
}

function consequence(step, status) {
  if (step === 'switch')
    return 'The source locks its clients out, and the backlog moves here. Point their address at this broker.';
  if (step === 'undo')
    return 'This broker locks the clients out, and the backlog moves back. Point their address at the source.';
  const losses = status.losses.length ? ' You accept the reported losses.' : '';
  if (status.step === 'undo') return `This deletes the copy of the virtual hosts on this broker.${losses}`;
  return `This broker checks that the source is empty, and forgets its password. No undo is possible afterwards.${losses}`;
}

function requestStep(label, status) {
  const step = label.toLowerCase();
  ask({
    title: `Request the step ${step}?`,
    consequence: consequence(step, status),
    fields: [
      pairs({ Source: status.source, 'Virtual hosts': status.vhosts.join(', ') }),
      step !== 'finish' &&
        numberField('Maximum pause in seconds', 'pause', {
          help: 'After this time, new messages can overtake old ones. Default: the last value, or 60.',
        }),
    ],
    action: label,
    isDangerous: true,
    async run({ pause }) {
      await send('PUT', TARGET, { step, max_pause_seconds: pause ? Number(pause) : undefined });
    },
  });
}
