// The migration of virtual hosts from another broker: its plan, its steps and its progress.

import { get, send } from '../api.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { filled, folded, numberField, row, textArea, textField } from '../fields.js';
import { count, counted, duration, listed } from '../format.js';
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
  source: 'The clients have to use the source.',
  neither: 'Clients wait while the backlog moves.',
  destination: 'This broker serves the clients.',
};

const USERS_ARE_COPIED =
  'Copied users get their tags, limits and permissions from the source again. Those that you have deleted here return. A password that you have changed here stays, unless it has also changed at the source.';

const ALL_VHOSTS_MOVE = 'All virtual hosts of the source move, also those that it has got since the last copy.';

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
    planned && planSection(planned, status),
    status && progress(status, place),
    !status &&
      !planned &&
      empty('No migration runs. It moves virtual hosts with their messages from RabbitMQ or Warren to this broker.'),
    hint('If a MessageQueue has spec.migrateFrom, request the steps there.'),
  ],
};

/** Returns a notice about the virtual hosts that a migration has copied from a source that still serves them, or null. */
export async function loadCopyNotice(signal) {
  const status = await get(TARGET, { columns: 'serving,step,vhosts' }, signal);
  if (status?.serving !== 'source' || !status.vhosts.length) return null;
  const copy = `A migration has copied the definitions and users of ${listed(status.vhosts, 'virtual host')} from another broker.`;
  if (status.step === 'undo')
    return `${copy} After the undo, the copy does not follow changes there, so revoke access on both brokers.`;
  return `${copy} Change them there: it can overwrite changes here until the switch.`;
}

function stepButtons(status) {
  const steps = status ? NEXT_STEPS[status.step] : [];
  if (!steps.length) return button('Plan a migration', plan, { class: 'primary' });
  // A repetition changes the maximum pause, and tries the queues again that have failed.
  const current = { switch: 'Switch', undo: 'Undo' }[status.step];
  return actions(
    current && !status.complete && button(`Repeat the ${status.step}`, () => requestStep(current, status)),
    steps.map((label) => button(label, () => requestStep(label, status))),
    button('Change the login', () => changeLogin(status)),
  );
}

function progress({ source, vhosts, step, phase, serving, problem, complete, losses, warnings, queues }, place) {
  const page = pageOf(
    queues.filter(({ messages, reason }) => messages !== 0 || reason),
    place.query,
  );
  let severity = complete ? 'fine' : 'notice';
  if (problem || losses.length) severity = 'critical';
  let outcome = `The step ${step} is ${complete ? 'complete' : 'not complete'}.`;
  if (losses.length) outcome = complete ? 'Messages are lost.' : `Messages are lost. ${outcome}`;
  return [
    diagnosis({ severity, explanation: `${outcome} ${SERVING[serving]}`, remedy: problem }),
    pairs({ Source: source, 'Virtual hosts': vhosts.join(', '), Phase: phase }),
    problemList(losses, 'loss report'),
    // The warnings about the running step follow those of the plan, so none is folded.
    problemList(warnings, 'warning', 'warning', warnings.length),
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

/** The address of the source, and the login for it. `known`: the values at the start, except the password. */
function loginFields(known = {}) {
  return [
    textField('Management URL of the source', 'management_uri', {
      value: known.management_uri,
      required: true,
      placeholder: 'http://old-rabbitmq:15672',
      help: 'The switch must not change where this address leads.',
    }),
    row(
      textField('Administrator', 'username', { value: known.username, required: true }),
      textField('Password', 'password', { required: true, type: 'password', autocomplete: 'new-password' }),
    ),
  ];
}

function amqpFields(known = {}) {
  return [
    textField('AMQP URI', 'amqp_uri', { value: known.amqp_uri, placeholder: 'amqps://old-rabbitmq:5671' }),
    textArea('CA certificates in PEM', 'ca_certificates', { value: known.ca_certificates, rows: 2 }),
  ];
}

function readSource({ management_uri: address, ...values }, vhosts) {
  // An address from the browser's bar ends with a view, such as #/queues.
  return { ...filled(values), management_uri: address.split('#')[0], vhosts };
}

function plan() {
  ask({
    title: 'Plan a migration',
    consequence: 'The plan changes no broker.',
    fields: [
      loginFields(planned?.source),
      textArea('Virtual hosts', 'vhosts', {
        value: planned?.source.vhosts.join('\n'),
        rows: 2,
        help: 'One in each line. An empty field selects all.',
      }),
      folded('AMQP port and TLS', amqpFields(planned?.source)),
    ],
    action: 'Plan',
    async run({ vhosts, ...values }) {
      const source = readSource(values, vhosts.split('\n').filter(Boolean));
      planned = { source, plan: await send('POST', `${TARGET}/plan`, source) };
    },
  });
}

function changeLogin({ revision, step, source: address, partial, vhosts }) {
  ask({
    title: 'Change the login for the source',
    consequence: `This replaces all these settings, and repeats the step ${step}. If the plan had an AMQP URI or CA certificates, enter them again.`,
    fields: [loginFields({ management_uri: address }), amqpFields()],
    action: 'Save',
    async run(values) {
      await send('PUT', TARGET, { revision, step, source: readSource(values, partial ? vhosts : []) });
      return 'The login is saved.';
    },
  });
}

function planSection({ source, plan: { product, vhosts, users, seconds, warnings, blockers } }, status) {
  const columns = ['Exchanges', 'Queues', 'Bindings', 'Policies', 'Messages', 'Connections'];
  const prepareButton = button('Prepare', () => prepare(source, vhosts, status), { disabled: blockers.length > 0 });
  return section(
    [`Plan for ${product} at ${source.management_uri}`, prepareButton],
    problemList(blockers, 'blocker'),
    problemList(warnings, 'warning', 'warning'),
    table(
      ['Virtual host', ...columns.map((label) => `#${label}`)],
      vhosts.map((vhost) => [exactText(vhost.name), ...columns.map((label) => count(vhost[label.toLowerCase()]))]),
    ),
    hint(`The backlog needs about ${duration(seconds)}.`),
    copiedUsers(users),
  );
}

function copiedUsers(users) {
  if (!users.length) return hint('No user will be copied.');
  const rows = users.map(({ name, tags }) => [exactText(name), tags.join(', ')]);
  return element(
    'details',
    {},
    element('summary', {}, `${counted(users.length, 'user')} will be copied`),
    table(['User', 'Tags'], rows),
  );
}

function prepare(source, vhosts, status) {
  const isReplacement = status && status.step !== 'finish';
  ask({
    title: 'Prepare the migration?',
    consequence:
      'This broker copies the definitions and follows their changes. The copy refuses clients, and the source stays unchanged. Copied users keep their tags, so administrators can use this UI at once.',
    sideEffects: isReplacement ? [`This replaces the migration of ${status.vhosts.join(', ')}.`] : [],
    fields: pairs({ 'Virtual hosts': vhosts.map(({ name }) => name).join(', ') }),
    action: 'Prepare',
    async run() {
      await send('PUT', TARGET, { revision: status?.revision ?? '', step: 'prepare', source });
      planned = null;
    },
  });
}

function consequence(step, status) {
  if (step === 'switch')
    return 'The source locks its clients out, and the backlog moves here. Point their address at this broker.';
  if (step === 'undo' && status.step === 'prepare')
    return 'This broker no longer follows the definitions of the source. Finish then deletes its copy.';
  if (step === 'undo')
    return 'This broker locks the clients out, and the backlog moves back. Point their address at the source. The policies and bindings of this broker can replace those of the source, even if you have changed them there.';
  const losses = status.losses.length ? ' You accept the reported losses.' : '';
  if (status.step === 'undo')
    return `This deletes the copied virtual hosts on this broker, and the copied users that have no other virtual host here. The remaining copied users lose their tags.${losses}`;
  return `This broker checks that the source is empty, and no longer uses it. No undo is possible afterwards. Then change the password of the source’s administrator on both brokers, because this one can have a copy of that user. Older files and backups of this broker contain the password.${losses}`;
}

function sideEffects(step, { phase, partial }) {
  // A new switch begins with another copy of the definitions.
  if (step !== 'switch' || !['prepared', 'undone'].includes(phase)) return [];
  return partial ? [USERS_ARE_COPIED] : [ALL_VHOSTS_MOVE, USERS_ARE_COPIED];
}

function requestStep(label, status) {
  const step = label.toLowerCase();
  const movesMessages = step === 'switch' || (step === 'undo' && status.step !== 'prepare');
  ask({
    title: `Request the step ${step}?`,
    consequence: consequence(step, status),
    sideEffects: sideEffects(step, status),
    fields: [
      pairs({ Source: status.source, 'Virtual hosts': status.vhosts.join(', ') }),
      movesMessages &&
        numberField('Maximum pause in seconds', 'pause', {
          value: String(status.max_pause_seconds),
          required: true,
          help: 'After this time, new messages can overtake old ones.',
        }),
    ],
    action: label,
    isDangerous: true,
    async run({ pause }) {
      await send('PUT', TARGET, {
        revision: status.revision,
        step,
        max_pause_seconds: pause ? Number(pause) : undefined,
      });
    },
  });
}
