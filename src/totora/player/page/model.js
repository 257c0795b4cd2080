// The data of a run, and questions about it. Events are numbers from 0; rows are the events that are shown.
const ROUTINE = 0, IMPORTANT = 2, FAULT = 3, NOTE = 4, FAILURE = 5;
const LOST = 1, LATE = 2, TWICE = 3, OPEN = 4, REJECTED = 5;
const ROLE = 0, TERM = 1, COMMIT = 5;
const CHUNK = 64;

// The log of one node: spans [first index, last index, term], and the last index that it has removed.
class Log {
  base = 0;
  spans = [];

  get last() { return Math.max(this.base, this.spans.at(-1)?.[1] ?? 0); }

  change(keep, base, spans) {
    while (this.spans.at(-1)?.[0] > keep) this.spans.pop();
    if (this.spans.at(-1)?.[1] > keep) this.spans.at(-1)[1] = keep;
    for (const span of spans) this.spans.push([...span]);
    this.base = Math.max(base ?? 0, Math.min(this.base, keep));
  }

  termAt(index) {
    const span = this.spans.findLast(([first]) => first <= index);
    return span && index <= span[1] ? span[2] : undefined;
  }
}

class Run {
  constructor(data) {
    Object.assign(this, data);
    this.size = this.kinds.length;
    let time = 0;
    this.seconds = this.times.map(difference => (time += difference) / 1e9);
    this.ids = this.nodes.map(([id]) => id);
    this.lane = new Map(this.ids.map((id, lane) => [id, lane]));
    this.names = new Map(this.nodes);
    this.eventsOf = new Map(this.ids.map(id => [id, []]));
    for (let event = 0; event < this.size; event++) this.eventsOf.get(this.at[event])?.push(event);
    this.sentBy = this.group(this.messages.sent);
    this.receivedBy = this.group(this.messages.received);
    this.log = new Map(this.ids.map(id => [id, new Log()]));
    this.logAt = 0;
  }

  // The messages of each event.
  group(events) {
    const groups = new Map();
    events.forEach((event, message) => {
      if (event < 0) return;
      const group = groups.get(event);
      if (group) group.push(message); else groups.set(event, [message]);
    });
    return groups;
  }

  // Choose which events have rows: one, or as many as `lines` says. `rowOf` also gives the position of hidden events: between two rows.
  show(routine, lines) {
    this.rows = [];
    this.rowOf = new Float32Array(this.size);
    if (this.size > 1 << 23) this.rowOf = new Float64Array(this.size);
    for (let event = 0; event < this.size; event++) {
      const shown = routine || this.kinds[event] !== ROUTINE;
      this.rowOf[event] = this.rows.length - (shown ? 0 : 0.5);
      if (shown) for (let line = lines(event); line > 0; line--) this.rows.push(event);
    }
    this.chunks = [];
    const { sent, received } = this.messages;
    for (let message = 0; message < sent.length; message++) {
      const isHidden = event => event < 0 || this.kinds[event] === ROUTINE;
      if (!routine && isHidden(sent[message]) && isHidden(received[message])) continue;
      const first = this.rowOf[sent[message]];
      const last = received[message] < 0 ? first + 1 : this.rowOf[received[message]];
      for (let chunk = Math.max(0, Math.floor(first / CHUNK)); chunk <= Math.floor(last / CHUNK); chunk++)
        (this.chunks[chunk] ??= []).push(message);
    }
  }

  // The messages that may cross these rows.
  crossing(first, last) {
    const found = new Set();
    for (let chunk = Math.max(0, Math.floor(first / CHUNK)); chunk <= Math.floor(last / CHUNK); chunk++)
      for (const message of this.chunks[chunk] ?? []) found.add(message);
    return found;
  }

  // The last event of a node up to `event`, or -1.
  latest(id, event) {
    const events = this.eventsOf.get(id);
    let low = 0, high = events.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (events[middle] <= event) low = middle + 1; else high = middle;
    }
    return low ? events[low - 1] : -1;
  }

  stateOf(id, event) {
    const latest = this.latest(id, event);
    return latest < 0 ? null : this.states[this.state[latest]];
  }

  // The log of each node after `event`.
  logsAt(event) {
    if (this.logAt && this.logs[this.logAt - 1][0] > event) {
      this.logAt = 0;
      for (const log of this.log.values()) log.change(0, 0, []);
    }
    for (; this.logAt < this.logs.length && this.logs[this.logAt][0] <= event; this.logAt++) {
      const [, id, ...change] = this.logs[this.logAt];
      this.log.get(id).change(...change);
    }
    return this.log;
  }

  // Describes the network at this event: its groups, or else the links that are cut or that work. '': nothing is cut.
  network(event) {
    const cuts = this.cuts.filter(([, , begin, end]) => begin <= event && event <= end);
    if (!cuts.length) return '';
    const links = new Set(cuts.map(([from, to]) => `${from} ${to}`)), isCut = (from, to) => links.has(`${from} ${to}`);
    const name = id => this.names.get(id) ?? id;
    const reached = this.ids.map(from => this.ids.filter(to => !isCut(from, to)));
    const groups = [...new Map(reached.map(group => [group.join(), group])).values()];
    if (groups.flat().length === this.ids.length) return 'Partition: ' + groups.map(group => group.map(name).join(' ')).join(' | ');
    const list = cut => this.ids.flatMap(from => this.ids
      .filter(to => isCut(from, to) === cut && (from < to || isCut(to, from) !== cut))
      .map(to => name(from) + (isCut(to, from) === cut ? '↔' : '→') + name(to)));
    const cut = list(true), working = list(false);
    return cut.length <= working.length ? 'Cut: ' + cut.join(', ') : 'All cut but ' + working.join(', ');
  }

  // The first event after `event` (direction 1) or before it (-1) for which `matches` is true, or -1.
  next(event, direction, matches) {
    for (let at = event + direction; at >= 0 && at < this.size; at += direction) if (matches(at)) return at;
    return -1;
  }
}
