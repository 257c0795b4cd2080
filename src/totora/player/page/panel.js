// Describes the chosen event, and shows the state and the log of every node after it. All text is set as text, never as HTML.
const MANY_NODES = 9;
const NODE_WIDTH = 104, ENTRY_WIDTH = 36;  // pixels; entries may be wider

function element(name, text, kind) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (kind) made.className = kind;
  return made;
}

class Panel {
  constructor(run) {
    this.run = run;
    // Lists of members need several lines, which are worth their room only if the members change.
    const lists = new Set(Object.values(run.internal).filter(label => label.startsWith('members')));
    this.wrappedLabels = lists.size > 1 ? lists : new Set();
  }

  show(event) {
    const { run } = this, kind = run.kinds[event], rule = run.rules[run.rule[event]];
    document.getElementById('when').textContent = `Event ${(event + 1).toLocaleString('en')} of ${run.size.toLocaleString('en')}, after ${run.seconds[event].toFixed(6)} s`;
    const why = document.getElementById('why');
    why.textContent = run.texts[run.why[event]];
    why.className = kind === FAILURE ? 'failure' : kind === NOTE ? 'note' : '';
    const source = document.getElementById('source');
    source.replaceChildren();
    if (rule) {
      source.append(element('dt', 'Raft paper'), element('dd', rule[0]));
      if (rule[1]) {
        const code = element('dd');
        code.append(element('code', 'totora.' + rule[1]));
        source.append(element('dt', 'Code'), code);
      }
    }
    this.showMessages(event);
    document.getElementById('network').textContent = run.network(event);
    this.showLogs(event);
  }

  showMessages(event) {
    const { run } = this, { from, to, text, texts, fate } = run.messages;
    const remarks = { [LOST]: ', is lost', [LATE]: ', late', [TWICE]: ', again', [OPEN]: ', has not arrived yet' };
    const outcomes = { [LATE]: ' (arrives late)', [LOST]: ' (lost)', [REJECTED]: ' (connection rejected)' };
    const grouped = new Map();
    for (const message of run.sentBy.get(event) ?? []) {
      if (fate[message] === TWICE) continue;
      const what = texts[text[message]];
      const receiver = run.names.get(to[message]) + (outcomes[fate[message]] ?? '');
      grouped.set(what, [...grouped.get(what) ?? [], receiver]);
    }
    const lines = (run.receivedBy.get(event) ?? []).map(message =>
      `received from ${run.names.get(from[message])}${remarks[fate[message]] ?? ''}: ${texts[text[message]]}`);
    for (const [what, receivers] of grouped) lines.push(`sent to ${receivers.join(', ')}: ${what}`);
    document.getElementById('messages').replaceChildren(...lines.map(line => element('li', line)));
  }

  // The grid of the paper's figures: a column for each index, a row for each node, and the term in each entry.
  showLogs(event) {
    const { run } = this, logs = run.logsAt(event), table = document.getElementById('logs'), active = run.at[event];
    const columns = Math.max(2, Math.floor((table.parentElement.clientWidth - NODE_WIDTH) / ENTRY_WIDTH));
    const indexes = shownIndexes([...logs.values()].map(log => log.last), columns, logs.get(active)?.last);
    const head = element('tr');
    const titles = indexes.map((index, column) => (index === (indexes[column - 1] ?? 0) + 1 ? '' : '…') + index);
    head.append(...['log index', ...titles].map(title => element('th', title)));
    head.firstChild.style.width = NODE_WIDTH + 'px';
    // In a large cluster, the node of the event comes first. Otherwise it might be out of sight.
    const ids = run.ids.length > MANY_NODES && logs.has(active) ? [...new Set([active, ...run.ids])] : run.ids;
    const rows = ids.map(id => {
      const state = run.stateOf(id, event), row = element('tr', undefined, id === active ? 'changed' : '');
      row.append(this.node(id, state), ...indexes.map(index => this.entry(logs.get(id), index, state?.[COMMIT])));
      return row;
    });
    table.style.maxWidth = NODE_WIDTH + 3.5 * ENTRY_WIDTH * indexes.length + 'px';
    table.replaceChildren(head, ...rows);
  }

  node(id, state) {
    const { names, joiners } = this.run, [role, term, voted] = state ?? ['not started'], cell = element('th', undefined, role);
    cell.scope = 'row';
    const isOutside = role === 'follower' && term === 0 && joiners.includes(id);
    const name = element('b', names.get(id));
    name.dataset.node = id;
    cell.append(name, isOutside ? ' not added' : ' ' + role);
    if (state) cell.append(element('small', `term ${term}` + (voted === null ? '' : `, vote ${names.get(voted) ?? voted}`)));
    cell.title = [...cell.childNodes].map(part => part.textContent.trim()).join(', ');
    return cell;
  }

  entry(log, index, commit) {
    if (index <= log.base) return Object.assign(element('td', 'S', 'snapshot'), { title: `the entries up to ${log.base} are only in a snapshot` });
    const term = log.termAt(index), key = `${index}.${term}`;
    if (term === undefined) return element('td');
    const label = this.run.labels[key] ?? this.run.internal[key];
    const cell = element('td', undefined, index <= commit ? 'entry committed' : 'entry');
    // No-break spaces keep each list on one line, if it fits.
    const content = this.wrappedLabels.has(label)
      ? element('small', label.replace(/(\d) (?=\d)/g, '$1\u00a0'), 'wrapped') : element('small', label);
    cell.append(element('b', term), content);
    cell.title = `entry ${index} of term ${term}${label === undefined ? '' : ': ' + label}, ${index <= commit ? 'committed' : 'not known to be committed'}`;
    cell.style.setProperty('--term', colourOf(term));
    return cell;
  }
}

// At most `count` indexes, as near as possible to the ends of the logs, where they differ. `preferred`: the end that must be shown.
function shownIndexes(ends, count, preferred = 0) {
  const chosen = new Set();
  ends = [preferred, ...ends.sort((one, other) => other - one)];
  for (let back = 0; back < count; back++)
    for (const end of ends) if (end > back && chosen.size < count) chosen.add(end - back);
  return [...chosen].sort((one, other) => one - other);
}
