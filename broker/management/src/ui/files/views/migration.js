// Plans, controls and monitors the migration of virtual hosts from another broker.

import { get, send } from '../api.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { checkbox, filled, folded, numberField, row, textArea, textField } from '../fields.js';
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
  source: 'The source is serving clients.',
  neither: 'Clients are paused while the backlog is transferred.',
  destination: 'This broker is serving clients.',
};

/** For each phase: the step that leads to it, and the steps that can follow. */
const PHASES = {
  prepared: { step: 'prepare', next: ['Cutover', 'Abort'] },
  closing: { step: 'cutover', next: ['Abort'] },
  moving: { step: 'cutover', next: ['Abort'] },
  draining: { step: 'cutover', next: [] },
  drained: { step: 'cutover', next: ['Finish'] },
  finished: { step: 'finish', next: [] },
  returning: { step: 'abort', next: [] },
  reopening: { step: 'abort', next: [] },
  aborted: { step: 'abort', next: ['Finish'] },
};

/**
 * The last plan and its source. The source includes a password, so this is cleared on leaving the view.
 *
 * @type {{ source: any, plan: any } | null}
 */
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
      empty(
        'No migration is running. A migration moves virtual hosts and their messages here from RabbitMQ or another Warren.',
      ),
    hint('On Kubernetes, use a Migration resource instead.'),
  ],
};

/** Returns a notice if a migration has copied virtual hosts that the source broker is still serving, or null. */
export async function loadCopyNotice(signal) {
  const status = await get(TARGET, { columns: 'phase,vhosts' }, signal);
  if (!['prepared', 'aborted'].includes(status?.phase) || !status.vhosts.length) return null;
  const copy = `A migration has copied the definitions and users of ${listed(status.vhosts, 'virtual host')} from another broker.`;
  if (status.phase === 'aborted')
    return `${copy} It was aborted, so the copy is no longer updated. Finish it to delete the copy.`;
  return `${copy} Make changes there, because they overwrite changes here until the cutover.`;
}

function stepButtons(status) {
  const planButton = button('Plan a migration', plan, { class: 'primary' });
  if (!status || status.phase === 'finished') return planButton;
  const { step, next } = PHASES[status.phase];
  // Repeating a step lets the user change the maximum pause and retry failed queues.
  const current = { cutover: 'Cutover', abort: 'Abort' }[step];
  return actions(
    current && !status.complete && button(`Repeat the ${step}`, () => requestStep(current, status)),
    next.map((label) => button(label, () => requestStep(label, status))),
    status.phase === 'aborted' ? planButton : button('Update the source', () => updateSource(status)),
  );
}

function progress({ source, vhosts, phase, serving, problem, complete, losses, warnings, queues }, place) {
  const page = pageOf(
    queues.filter(({ messages, reason }) => messages !== 0 || reason),
    place.query,
  );
  let severity = complete ? 'fine' : 'notice';
  if (problem || losses.length) severity = 'critical';
  let outcome = `The ${PHASES[phase].step} step is ${complete ? 'complete' : 'not complete'}.`;
  if (losses.length) outcome = complete ? 'Messages were lost.' : `Messages were lost. ${outcome}`;
  return [
    diagnosis({ severity, explanation: `${outcome} ${SERVING[serving]}`, remedy: problem }),
    pairs({ Source: source, 'Virtual hosts': vhosts.join(', '), Phase: phase }),
    problemList(losses, 'loss report'),
    // Don't collapse the list, because warnings about the current step come last, after the plan's.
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

/** Fields for the source broker's URL and credentials. `known` prefills everything except the password. */
function loginFields(known = {}) {
  return [
    textField('Source management URL', 'management_uri', {
      value: known.management_uri,
      required: true,
      placeholder: 'http://old-rabbitmq:15672',
      help: 'It must still point to the source after the cutover.',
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
  // A URL copied from the address bar may end in a fragment such as #/queues.
  return { ...filled(values), management_uri: address.split('#')[0], vhosts };
}

function plan() {
  ask({
    title: 'Plan a migration',
    consequence: 'Planning changes neither broker, and the password is never stored.',
    fields: [
      loginFields(planned?.source),
      textArea('Virtual hosts', 'vhosts', {
        value: planned?.source.vhosts.join('\n'),
        rows: 2,
        help: 'One per line. Leave it empty to migrate all.',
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

function updateSource({ source: address }) {
  ask({
    title: 'Update the source',
    consequence:
      'This changes the address of the source, and recreates the migration’s temporary user there. If the plan had an AMQP URI or CA certificates, enter them again.',
    fields: [loginFields({ management_uri: address }), amqpFields()],
    action: 'Save',
    async run(values) {
      await send('PUT', `${TARGET}/source`, readSource(values, []));
      return 'The source is updated.';
    },
  });
}

function planSection({ source, plan: { product, vhosts, users, seconds, warnings, risks, blockers } }, status) {
  const columns = ['Exchanges', 'Queues', 'Bindings', 'Policies', 'Messages', 'Connections'];
  const prepareButton = button('Prepare', () => prepare(source, vhosts, risks, status), {
    disabled: blockers.length > 0,
  });
  return section(
    [`Plan for ${product} at ${source.management_uri}`, prepareButton],
    problemList(blockers, 'blocker'),
    problemList(
      risks.map(({ name, description }) => `${name}: ${description}`),
      'risk',
    ),
    problemList(warnings, 'warning', 'warning'),
    table(
      ['Virtual host', ...columns.map((label) => `#${label}`)],
      vhosts.map((vhost) => [exactText(vhost.name), ...columns.map((label) => count(vhost[label.toLowerCase()]))]),
    ),
    hint(`Transferring the backlog will take about ${duration(seconds)}.`),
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

/** Returns a required checkbox for each risk that isn't `accepted` yet. */
function riskFields(risks, accepted = []) {
  const open = new Set(risks.map(({ name }) => name).filter((name) => !accepted.includes(name)));
  return [...open].map((name) =>
    checkbox(`Accept the risk ${name}`, 'accept', {
      value: name,
      required: true,
      help: risks
        .filter((risk) => risk.name === name)
        .map(({ description }) => `${description}.`)
        .join(' '),
    }),
  );
}

function prepare(source, vhosts, risks, status) {
  const isReplacement = status && status.phase !== 'finished';
  ask({
    title: 'Prepare the migration?',
    consequence:
      'This broker creates a temporary administrator at the source, copies its definitions and keeps them in sync. The copy refuses clients. Copied users keep their tags, so the source’s administrators can use this UI at once.',
    sideEffects: isReplacement ? [`This replaces the migration of ${status.vhosts.join(', ')}.`] : [],
    fields: [pairs({ 'Virtual hosts': vhosts.map(({ name }) => name).join(', ') }), riskFields(risks)],
    action: 'Prepare',
    async run(_, form) {
      const accept = new FormData(form).getAll('accept');
      await send('PUT', TARGET, { revision: status?.revision ?? '', step: 'prepare', source, accept });
      planned = null;
    },
  });
}

function consequence(step, { phase, losses }) {
  if (step === 'cutover')
    return 'Clients are locked out of the source, and the backlog moves here. Point them at this broker. Once it admits them, you can no longer abort.';
  if (step === 'abort' && phase === 'prepared')
    return 'This broker stops syncing the source’s definitions. Finish then deletes the copy.';
  if (step === 'abort')
    return 'Messages that have moved go back, and the source readmits its clients. Point them at the source.';
  const acceptance = losses.length ? ' You accept the reported losses.' : '';
  if (phase === 'aborted') return `This deletes the copied virtual hosts and users from this broker.${acceptance}`;
  return `This broker checks that the source is empty, closes its virtual hosts there, and deletes the temporary user.${acceptance}`;
}

function requestStep(label, status) {
  const step = label.toLowerCase();
  const isPrepared = status.phase === 'prepared';
  const beginsCutover = step === 'cutover' && isPrepared;
  const movesMessages = step === 'cutover' || (step === 'abort' && !isPrepared);
  ask({
    title: `Run the ${step} step?`,
    consequence: consequence(step, status),
    sideEffects:
      beginsCutover && !status.partial
        ? ['All of the source’s virtual hosts move, including any created since the last sync.']
        : [],
    fields: [
      pairs({ Source: status.source, 'Virtual hosts': status.vhosts.join(', ') }),
      beginsCutover && riskFields(status.risks, status.accepted),
      movesMessages &&
        numberField('Maximum pause in seconds', 'pause', {
          value: String(status.max_pause_seconds),
          required: true,
          help: 'After this time, new messages can overtake old ones.',
        }),
    ],
    action: label,
    isDangerous: true,
    async run({ pause }, form) {
      await send('PUT', TARGET, {
        revision: status.revision,
        step,
        accept: [...status.accepted, ...new FormData(form).getAll('accept')],
        max_pause_seconds: pause ? Number(pause) : undefined,
      });
    },
  });
}
