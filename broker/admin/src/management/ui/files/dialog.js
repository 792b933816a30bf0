// Dialogs that say what an action does before it happens.

import { element } from './elements.js';

/**
 * Asks before an action, and runs it. The dialog stays open with the reason if the action fails.
 * `consequence`: one or more sentences. `fields`: form controls; `run` gets their values by name.
 */
export function ask({ title, consequence, fields = [], action, isDangerous = false, run }) {
  const failure = element('p', { class: 'failure', role: 'alert' });
  const confirm = element('button', { class: isDangerous ? 'danger' : 'primary' }, action);
  const form = element('form', { method: 'dialog', onsubmit: submit },
    element('h2', { id: 'dialog-title' }, title),
    consequence && element('p', {}, consequence),
    fields,
    failure,
    element('div', { class: 'actions' },
      element('button', { type: 'button', onclick: () => dialog.close() }, 'Cancel'),
      confirm,
    ),
  );
  const dialog = element('dialog', { 'aria-labelledby': 'dialog-title' }, form);
  async function submit(event) {
    event.preventDefault();
    confirm.disabled = true;
    try {
      await run(Object.fromEntries(new FormData(form)));
      dialog.close();
    } catch (error) {
      failure.textContent = error.message;
      confirm.disabled = false;
    }
  }
  dialog.addEventListener('close', () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}

/** A labelled form control. `help` explains the value. */
export function field(label, control, help = undefined) {
  return element('label', {}, label, control, help && element('small', {}, help));
}

/** Time in which an action can be undone, in milliseconds. */
const UNDO = 5000;

/** Shows a short message at the bottom of the page for a few seconds. */
export function notify(text, ...more) {
  document.querySelector('.note')?.remove();
  const note = element('div', { class: 'note', role: 'status' }, element('span', {}, text), more);
  document.body.append(note);
  setTimeout(() => note.remove(), UNDO + 1000);
  return note;
}

/** Says what will happen, and runs the action after a few seconds unless the user clicks on Undo. */
export function notifyBefore(text, run) {
  const timer = setTimeout(() => {
    note.remove();
    run();
  }, UNDO);
  const undo = () => {
    clearTimeout(timer);
    notify('Nothing was changed.');
  };
  const note = notify(text, element('button', { type: 'button', onclick: undo }, 'Undo'));
}
