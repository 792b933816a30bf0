// Confirmation dialogs for actions, and notifications of their results.
//
// After an action, a `changed` event is dispatched on the document so that the view refreshes.

import { storageKey } from './api.js';
import { ownerNote } from './declared.js';
import { element } from './elements.js';
import { checkbox } from './fields.js';
import { actions, button, exactText } from './layout.js';

/** How long a success notification stays visible, in milliseconds. */
const NOTE = 6000;

/** Storage key for undismissed errors, so that they survive a reload. */
const FAILURES_KEY = storageKey('failures');

const UNKNOWN_OUTCOME = 'The last request may have taken effect, so check before you retry.';

/** The forms whose actions are still running, each with a description of the action. */
const unfinished = new Map();

/** An action failed partway through. The dialog closes, because retrying would repeat work that is already done. */
export class PartialFailure extends Error {}

/**
 * Shows a confirmation dialog and runs the action. If it fails, the dialog stays open and shows the error.
 *
 * `vhost` is the object's virtual host, and `owner` is where it is declared if the operator manages it. `consequence`
 * explains what will happen, and `sideEffects` lists consequences that apply only to some objects.
 *
 * `run(values, form, progress)` receives the values of `fields` by name and may return a success message. A long action
 * reports its status by calling `progress`, which returns false once the user has stopped it.
 *
 * @param {object} options
 * @param {any} options.title
 * @param {string} [options.vhost]
 * @param {string} [options.owner]
 * @param {any} [options.consequence]
 * @param {any[]} [options.sideEffects]
 * @param {any} [options.fields]
 * @param {string} options.action
 * @param {boolean} [options.isDangerous]
 * @param {(values: any, form: any, progress: (text: string) => boolean) => Promise<string | null | void>} options.run
 */
export function ask({
  title,
  vhost,
  owner,
  consequence,
  sideEffects = [],
  fields = [],
  action,
  isDangerous = false,
  run,
}) {
  const failure = element('p', { class: 'failure', role: 'alert' });
  const confirm = element('button', { class: isDangerous ? 'danger' : 'primary' }, action);
  const status = element('p', { class: 'hint', role: 'status', hidden: true });
  const cancel = button('Cancel', () => dialog.close());
  const form = element(
    'form',
    { method: 'dialog', onsubmit: submit },
    element(
      'h2',
      { id: 'dialog-title' },
      typeof title === 'string' ? exactText(title) : title,
      vhost && element('small', {}, ' Virtual host ', element('b', {}, exactText(vhost))),
    ),
    ownerNote(owner),
    consequence && element('p', {}, consequence),
    sideEffects.length > 0 &&
      element(
        'ul',
        { class: 'side-effects' },
        sideEffects.map((text) => element('li', {}, text)),
      ),
    fields,
    status,
    failure,
    actions(cancel, confirm),
  );
  const dialog = element('dialog', { 'aria-labelledby': 'dialog-title' }, form);
  // The title without its question mark, to say in a notification which action has failed.
  const subject = form.firstChild.textContent.replace(/\?? Virtual host /, ', virtual host ').replace(/\?$/, '');
  function progress(text) {
    status.textContent = text;
    status.hidden = false;
    cancel.textContent = 'Stop';
    cancel.disabled = false;
    return dialog.open;
  }
  async function submit(event) {
    event.preventDefault();
    // A request cannot be cancelled once it is sent.
    cancel.disabled = true;
    // Results of earlier actions would read as if they were about this one.
    clearNotes();
    confirm.disabled = true;
    failure.textContent = '';
    // A reload would interrupt a multi-request action halfway.
    addEventListener('beforeunload', askBeforeLeaving);
    unfinished.set(form, subject);
    try {
      const result = await run(Object.fromEntries(new FormData(form)), form, progress);
      dialog.close();
      if (result) notify(result);
    } catch (error) {
      const message = explain(error);
      status.hidden = true;
      cancel.textContent = 'Cancel';
      failure.textContent = message;
      failure.scrollIntoView({ block: 'nearest' });
      if (error instanceof PartialFailure || error.isLoginNeeded) dialog.close();
      // Use a notification, which unlike the dialog survives the reload that follows a broker restart.
      if (!dialog.open || error.isOutcomeUnknown) notifyFailure({ message: `${message} (${subject})` });
    }
    unfinished.delete(form);
    removeEventListener('beforeunload', askBeforeLeaving);
    cancel.disabled = false;
    confirm.disabled = false;
    document.dispatchEvent(new Event('changed'));
  }
  // Close on navigation, or Back would leave the dialog over a different object. A running action keeps its dialog.
  const closeIfIdle = () => unfinished.has(form) || dialog.close();
  addEventListener('hashchange', closeIfIdle);
  dialog.addEventListener('close', () => {
    removeEventListener('hashchange', closeIfIdle);
    dialog.remove();
  });
  // Ignore key repeat, so that holding Enter can't both open and confirm the dialog.
  dialog.addEventListener('keydown', (event) => event.repeat && event.key === 'Enter' && event.preventDefault());
  document.body.append(dialog);
  dialog.showModal();
}

/** Returns the message to show for a failed action. */
export function explain(error) {
  return error.isOutcomeUnknown ? `${error.message.replace(/\.?$/, '.')} ${UNKNOWN_OUTCOME}` : error.message;
}

/** Throws unless the user has accepted the warning `risk`, and adds a "Continue anyway" checkbox to the form. */
export function requireConsent(form, risk) {
  const shown = form.elements.consent;
  if (shown?.checked && shown.value === risk) return;
  shown?.closest('label').remove();
  form.querySelector('.failure').after(checkbox('Continue anyway', 'consent', { value: risk }));
  throw new Error(risk);
}

function askBeforeLeaving(event) {
  event.preventDefault();
}

/** Runs an action without confirmation, and shows its result or error. */
export async function attempt(run) {
  try {
    const result = await run();
    if (result) notify(result);
  } catch (error) {
    notifyFailure(error);
  }
}

function notify(text) {
  document.querySelector('.note.success')?.remove();
  const note = addNote(text);
  note.classList.add('success');
  setTimeout(() => note.remove(), NOTE);
}

/** Shows an error until the user dismisses it. */
export function notifyFailure({ message }) {
  const note = addNote(
    message,
    button('Dismiss', () => note.remove()),
  );
}

/**
 * Keeps errors and interrupted actions visible across reloads, including the one when a session ends. Call it once
 * `user` has logged in. Errors of the tab's previous user are dropped.
 */
export function keepFailures(user) {
  const saved = JSON.parse(sessionStorage.getItem(FAILURES_KEY) ?? 'null');
  if (saved?.user === user) for (const message of saved.failures) notifyFailure({ message });
  addEventListener('pagehide', () => {
    const failures = [...document.querySelectorAll('.note:not(.success) > span')].map((note) => note.textContent);
    for (const subject of unfinished.values())
      failures.push(`The action was interrupted. ${UNKNOWN_OUTCOME} (${subject})`);
    sessionStorage.setItem(FAILURES_KEY, JSON.stringify({ user, failures }));
  });
}

/** Removes all notifications. */
export function clearNotes() {
  document.getElementById('notes')?.replaceChildren();
}

function addNote(text, control) {
  const note = element('div', { class: 'note' }, element('span', {}, text), control);
  document.getElementById('notes')?.append(note);
  return note;
}
