// Formats numbers and times for display.

const whole = new Intl.NumberFormat('en');
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 });

/** Formats a count: all digits below a million, then `1.2M`. */
export function count(value) {
  const known = value ?? 0;
  return known < 1e6 ? whole.format(known) : short.format(known);
}

/** Formats messages per second. */
export function rate(value) {
  const known = value ?? 0;
  if (known === 0) return '0';
  return known < 10 ? known.toFixed(1) : count(Math.round(known));
}

export function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let [left, unit] = [Number(value ?? 0), 0];
  while (left >= 1024 && unit < units.length - 1) {
    left /= 1024;
    unit += 1;
  }
  return `${left < 10 && unit > 0 ? left.toFixed(1) : Math.round(left)} ${units[unit]}`;
}

export function duration(seconds) {
  if (seconds < 90) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** Formats a count with its noun: `1 queue`, `2 queues`. */
export function counted(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** Formats milliseconds since 1970 in the browser's time zone. */
export function time(milliseconds) {
  return new Date(milliseconds).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'long', hourCycle: 'h23' });
}

/** Formats a date, or milliseconds since 1970, as a time of day such as `16:05:12`. */
export function timeOfDay(date) {
  return new Date(date).toLocaleTimeString(undefined, { hourCycle: 'h23' });
}

/** Lists up to three names. For more, returns their count with `noun` instead. */
export function listed(names, noun) {
  return names.length > 3 ? counted(names.length, noun) : names.join(', ');
}
