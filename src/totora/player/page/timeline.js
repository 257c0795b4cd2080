// Draws the visible part of the timeline on a canvas. One row for each event, one lane for each node, the text beside them.
const ROW = 26, TOP = 26, HEIGHT_MAX = 12e6, LINES_MAX = 3;
const LOW = 10 * ROW;  // A timeline with less height, as on a phone, has no room for long notes.
const DOT_REACH = 8, ARROW_REACH = 5;  // pixels by which a click may miss
const COLOURS = {
  light: ['#8a9099', '#2f6fd0', '#c2410c', '#15803d', '#a21caf', '#0e7490', '#a16207', '#be123c', '#6d28d9'],
  dark: ['#7d858f', '#7fb0f7', '#fb9a5b', '#6fd08c', '#e58af0', '#5fd0e2', '#e6c04d', '#fb8ba0', '#b79cff'],
};

function colourOf(term) {
  const colours = COLOURS[document.documentElement.dataset.theme];
  return term ? colours[1 + (term - 1) % (colours.length - 1)] : colours[0];
}

// Notes and failures take the whole width.
const isWide = kind => kind === NOTE || kind === FAILURE;

function distanceToLine(x, y, [x1, y1, x2, y2]) {
  const dx = x2 - x1, dy = y2 - y1;
  const along = Math.max(0, Math.min(1, ((x - x1) * dx + (y - y1) * dy) / (dx * dx + dy * dy)));
  return Math.hypot(x - x1 - along * dx, y - y1 - along * dy);
}

class Timeline {
  constructor(run, choose) {
    this.run = run;
    this.routine = run.routine;
    this.view = document.getElementById('timeline');
    this.canvas = document.getElementById('canvas');
    this.ctx = this.canvas.getContext('2d');
    this.selected = 0;
    this.found = null;
    this.view.addEventListener('scroll', () => this.request());
    new ResizeObserver(() => this.layout()).observe(this.view);
    this.canvas.addEventListener('click', click => {
      const event = this.eventAt(click.offsetX, click.offsetY + this.top());
      if (event !== undefined) choose(event);
    });
  }

  // The event that a click means: that of the nearest arrow, or else that of the row.
  eventAt(x, y) {
    const { run } = this, row = Math.floor(y / ROW), event = run.rows[row];
    // Notes and dots are drawn over the arrows.
    const toDot = Math.hypot(x - this.x(run.lane.get(run.at[event])), y - (run.rowOf[event] + 0.5) * ROW);
    if (isWide(run.kinds[event]) || toDot <= this.radiusOf(event)) return event;
    let nearest = null, least = ARROW_REACH;
    for (const message of run.crossing(row - 1, row + 1)) {
      const ends = this.endsOf(message), distance = ends ? distanceToLine(x, y, ends) : Infinity;
      if (distance < least) [nearest, least] = [message, distance];
    }
    if (nearest === null) return event;
    // A click just beside a dot does not mean one of the arrows that begin or end there.
    const { sent, received } = run.messages, isOwn = sent[nearest] === event || received[nearest] === event;
    if (isOwn && toDot < DOT_REACH) return event;
    // The receiving event is about this message alone, but it may be hidden, or the message may never arrive.
    return run.rows[run.rowOf[received[nearest]]] === received[nearest] ? received[nearest] : sent[nearest];
  }

  // The radius of an event's dot.
  radiusOf(event) {
    const kind = this.run.kinds[event];
    return (kind === IMPORTANT ? 7 : kind === ROUTINE ? 4 : 5) * Math.max(0.6, this.unit);
  }

  layout() {
    const width = this.view.clientWidth, height = Math.max(1, this.view.clientHeight - TOP);
    const ratio = devicePixelRatio || 1, count = this.run.ids.length;
    this.width = width;
    this.height = height;
    this.canvas.width = Math.round(width * ratio);
    this.canvas.height = Math.round(height * ratio);
    this.canvas.style.width = width + 'px';
    this.canvas.style.height = height + 'px';
    this.ctx.setTransform(ratio, 0, 0, ratio, 0, 0);
    this.left = width < 600 ? 6 : 68;
    this.gap = Math.max(5, Math.min(width < 600 ? 38 : 64, (width * 0.5 - this.left) / count));
    this.unit = Math.min(1, this.gap / 24);  // Lines and dots are thinner if there are many lanes.
    this.textAt = this.left + this.gap * count + 6;
    // If there is no room for all names, show some of them.
    const lanes = document.getElementById('lanes'), step = Math.ceil(12 / this.gap), room = this.gap * step;
    lanes.replaceChildren(...this.run.ids.flatMap((id, lane) => {
      if (lane % step) return [];
      const name = document.createElement('span');
      name.textContent = this.run.names.get(id);
      name.dataset.node = id;
      name.style.left = this.x(lane) + 'px';
      name.style.maxWidth = room + 'px';
      name.style.fontSize = 12 * Math.min(1, room / 18) + 'px';
      return name;
    }));
    const font = getComputedStyle(document.body).fontFamily;
    this.font = (weight, size) => `${weight} ${size}px ${font}`;
    this.wrapped = new Map();
    this.run.show(this.routine, event => this.linesOf(event).length);
    this.full = this.run.rows.length * ROW + ROW;
    const shown = Math.min(HEIGHT_MAX, this.full);
    document.getElementById('height').style.height = Math.max(0, shown - height) + 'px';
    this.scale = shown > height ? (this.full - height) / (shown - height) : 1;
    this.request();
  }

  // The lines of an event's text. Each of them takes one row.
  linesOf(event) {
    const kind = this.run.kinds[event], text = this.run.short[event];
    const style = isWide(kind) ? 2 : kind === IMPORTANT ? 1 : 0, key = text * 3 + style;
    let lines = this.wrapped.get(key);
    if (!lines) {
      this.ctx.font = this.font(style ? 600 : 400, 13);
      const width = style === 2 ? this.width - this.left - 12 : this.width - this.textAt - 6;
      // The panel shows the whole note.
      const isOneLine = style === 2 && this.height < LOW;
      lines = isOneLine ? [this.fit(this.run.texts[text], width)] : this.wrap(this.run.texts[text], width);
      this.wrapped.set(key, lines);
    }
    return lines;
  }

  wrap(text, width) {
    if (this.ctx.measureText(text).width <= width) return [text];
    const lines = [''];
    for (const word of text.split(' ')) {
      const longer = lines.at(-1) ? lines.at(-1) + ' ' + word : word;
      if (this.ctx.measureText(longer).width <= width) lines[lines.length - 1] = longer;
      else lines.push(word);
    }
    if (lines.length > LINES_MAX) {  // The panel shows the whole text.
      lines.length = LINES_MAX;
      lines[LINES_MAX - 1] += ' …';
    }
    return lines.map(line => this.fit(line, width));
  }

  x(lane) { return this.left + this.gap * (lane + 0.5); }
  top() { return this.view.scrollTop * this.scale; }

  select(event) {
    this.selected = event;
    const y = this.run.rowOf[event] * ROW, top = this.top();
    if (y < top + ROW || y > top + this.height - 3 * ROW)
      this.view.scrollTop = Math.max(0, (y - this.height / 3) / this.scale);
    this.request();
  }

  request() {
    this.frame ??= requestAnimationFrame(() => { this.frame = null; this.draw(); });
  }

  draw() {
    const { ctx, run, width, height } = this, top = this.top();
    const style = getComputedStyle(document.body);
    this.colour = name => style.getPropertyValue('--' + name);
    const first = Math.max(0, Math.floor(top / ROW)), last = Math.min(run.rows.length - 1, Math.ceil((top + height) / ROW));
    ctx.clearRect(0, 0, width, height);
    ctx.save();
    ctx.translate(0, -top);
    const row = run.rowOf[this.selected];
    ctx.fillStyle = this.colour('chosen');
    ctx.fillRect(0, Math.ceil(row) * ROW, width, ROW * (run.size ? this.linesOf(this.selected).length : 1));
    this.drawLanes(first, last);
    for (const message of run.crossing(first, last)) this.drawMessage(message);
    for (let at = first; at <= last; at++) this.drawRow(at);
    this.drawNetworkChanges(first, last);
    ctx.restore();
  }

  drawLanes(first, last) {
    const { ctx, run } = this;
    if (last < first) return;
    run.ids.forEach((id, lane) => {
      const x = this.x(lane);
      let state = first ? run.stateOf(id, run.rows[first - 1]) : null, from = first * ROW;
      const line = to => {
        if (!state) return;
        const [role, term] = state;
        ctx.setLineDash(role === 'down' ? [2, 5] : role === 'leader' || role === 'follower' ? [] : [6, 4]);
        ctx.lineWidth = this.unit * (role === 'leader' ? 7 : role === 'down' ? 1.5 : 3);
        ctx.strokeStyle = role === 'down' ? this.colour('muted') : colourOf(term);
        ctx.beginPath(); ctx.moveTo(x, from); ctx.lineTo(x, to); ctx.stroke();
      };
      for (let row = first; row <= last; row++) {
        const event = run.rows[row];
        if (run.at[event] !== id) continue;
        const y = (row + 0.5) * ROW;
        line(y);
        state = run.states[run.state[event]];
        from = y;
      }
      line((last + 1) * ROW);
      ctx.setLineDash([]);
    });
  }

  // A line above each row at which links are cut or healed.
  drawNetworkChanges(first, last) {
    const { ctx, run } = this;
    ctx.font = this.font(600, 11);
    let before = run.network(run.rows[first - 1]);
    for (let row = first; row <= last; row++) {
      const now = run.network(run.rows[row]), y = Math.max(6, row * ROW);
      if (now === before) continue;
      before = now;
      const text = this.fit(now || 'Network healed', this.width - this.textAt - 6), end = this.textAt + ctx.measureText(text).width;
      ctx.fillStyle = this.colour(now ? 'bad' : 'muted');
      ctx.fillRect(0, y, this.textAt - 4, 1);
      ctx.fillText(text, this.textAt, y);
      ctx.fillRect(end + 4, y, this.width, 1);
    }
  }

  // The arrow of a message as [x1, y1, x2, y2], or null if its receiver has no lane.
  endsOf(message) {
    const { run } = this, { sent, received, from, to, fate } = run.messages, lane = run.lane.get(to[message]);
    if (lane === undefined) return null;
    const x1 = this.x(run.lane.get(from[message])), x2 = this.x(lane), y1 = (run.rowOf[sent[message]] + 0.5) * ROW;
    if (fate[message] === REJECTED) return [x1, y1, x2 - Math.sign(x2 - x1) * 9 * this.unit, y1 + ROW * 0.4];
    if (received[message] < 0) return [x1, y1, x1 + (x2 - x1) * 0.6, y1 + ROW * 0.7];
    return [x1, y1, x2, (run.rowOf[received[message]] + 0.5) * ROW];
  }

  drawMessage(message) {
    const { ctx, run } = this, { sent, received, fate } = run.messages, ends = this.endsOf(message);
    if (!ends) return;
    const [x1, y1, x2, y2] = ends, state = run.states[run.state[sent[message]]];
    const how = fate[message], isOpen = received[message] < 0;
    const chosen = sent[message] === this.selected || received[message] === this.selected;
    ctx.globalAlpha = chosen ? 1 : 0.55;
    ctx.strokeStyle = ctx.fillStyle = how === LOST || how === REJECTED ? this.colour('bad') : how === LATE || how === TWICE ? this.colour('late') : colourOf(state[TERM]);
    ctx.lineWidth = chosen ? 2.2 : 1.2;
    ctx.setLineDash(how === LOST || how === LATE ? [5, 4] : how === OPEN ? [2, 3] : []);
    const side = Math.sign(x2 - x1), angle = Math.atan2(y2 - y1, x2 - x1);
    const line = shift => { ctx.beginPath(); ctx.moveTo(x1, y1 + shift); ctx.lineTo(x2, y2 + shift); ctx.stroke(); };
    if (how === TWICE) { line(-2); line(2); } else line(0);
    ctx.setLineDash([]);
    if (how === LOST) {
      ctx.lineWidth = 2;
      ctx.beginPath();
      ctx.moveTo(x2 - 4, y2 - 4); ctx.lineTo(x2 + 4, y2 + 4); ctx.moveTo(x2 - 4, y2 + 4); ctx.lineTo(x2 + 4, y2 - 4);
      ctx.stroke();
    } else if (how === REJECTED) {
      ctx.fillRect(x2 - 1.5, y2 - 6, 3, 12);
    } else if (!isOpen) {
      const tip = [x2 - side * 5 * Math.abs(Math.cos(angle)), y2 - 5 * Math.sin(angle)];
      ctx.beginPath();
      ctx.moveTo(...tip);
      for (const turn of [0.4, -0.4]) ctx.lineTo(tip[0] - 8 * Math.cos(angle + turn), tip[1] - 8 * Math.sin(angle + turn));
      ctx.fill();
    }
    ctx.globalAlpha = 1;
  }

  drawRow(row) {
    const { ctx, run } = this, event = run.rows[row], kind = run.kinds[event], y = (row + 0.5) * ROW;
    const lane = run.lane.get(run.at[event]), line = row - run.rowOf[event], text = this.linesOf(event)[line];
    if (lane !== undefined && !line) {
      const [role, term] = run.states[run.state[event]];
      ctx.beginPath();
      ctx.arc(this.x(lane), y, this.radiusOf(event), 0, 7);
      ctx.fillStyle = role === 'down' ? this.colour('bad') : colourOf(term);
      ctx.fill();
      ctx.lineWidth = 2 * this.unit;
      ctx.strokeStyle = this.colour('back');
      ctx.stroke();
    }
    ctx.textBaseline = 'middle';
    if (isWide(kind)) {
      ctx.fillStyle = this.colour(event === this.selected ? 'chosen' : 'soft');
      ctx.fillRect(0, y - ROW / 2, this.width, ROW);
      ctx.font = this.font(600, 13);
      ctx.fillStyle = this.colour(kind === FAILURE ? 'bad' : 'text');
      ctx.fillText(text, this.left, y);
      return;
    }
    if (this.left > 20 && !line) {
      ctx.font = this.font(400, 11);
      ctx.fillStyle = this.colour('muted');
      ctx.textAlign = 'right';
      ctx.fillText(run.seconds[event].toFixed(4) + ' s', this.left - 4, y);
      ctx.textAlign = 'left';
    }
    ctx.font = this.font(kind === IMPORTANT ? 600 : 400, 13);
    ctx.fillStyle = this.colour(kind === ROUTINE ? 'muted' : 'text');
    const at = this.textAt;
    ctx.fillText(text, at, y);
    if (this.found?.has(event)) {
      ctx.strokeStyle = this.colour('accent');
      ctx.lineWidth = 2;
      ctx.beginPath(); ctx.moveTo(at, y + 10); ctx.lineTo(at + ctx.measureText(text).width, y + 10); ctx.stroke();
    }
  }

  fit(text, width) {
    if (this.ctx.measureText(text).width <= width) return text;
    let low = 0, high = text.length;
    while (low < high) {
      const middle = (low + high + 1) >> 1;
      if (this.ctx.measureText(text.slice(0, middle) + '…').width <= width) low = middle; else high = middle - 1;
    }
    return text.slice(0, low) + '…';
  }
}
