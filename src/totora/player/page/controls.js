// Connects buttons, keys and search with the timeline and the panel.
const at = id => document.getElementById(id);
const run = new Run(JSON.parse(at('run').textContent));
const timeline = new Timeline(run, event => { pause(); choose(event); });
const panel = new Panel(run);
let current = 0, timer = null;

// A site with its own switch for the theme can link to the page with `?theme=dark` or `?theme=light`.
const prefersDark = matchMedia('(prefers-color-scheme: dark)');
function applyTheme() {
  const asked = new URLSearchParams(location.search).get('theme'), preferred = prefersDark.matches ? 'dark' : 'light';
  document.documentElement.dataset.theme = Object.hasOwn(COLOURS, asked) ? asked : preferred;
}

function choose(event) {
  if (!(event >= 0 && event < run.size)) return false;  // There may be no event at all.
  current = event;
  timeline.select(event);
  panel.show(event);
  at('back').disabled = run.next(event, -1, isShown) < 0;
  at('forward').disabled = run.next(event, 1, isShown) < 0;
  return true;
}

const isShown = event => at('routine').checked || run.kinds[event] !== ROUTINE;
const step = direction => choose(run.next(current, direction, isShown));

function pause() {
  clearTimeout(timer);
  timer = null;
  at('play').textContent = '▶ Play';
}

function play() {
  if (timer !== null) return pause();
  if (run.next(current, 1, isShown) < 0) choose(run.rows[0]);
  at('play').textContent = '❚❚ Pause';
  scheduleStep();
}

// A note stays for longer than an event, because there is more to read.
function scheduleStep() {
  const wait = Number(at('speed').value) * (run.kinds[current] === NOTE ? 5 : 1);
  timer = setTimeout(() => step(1) ? scheduleStep() : pause(), wait);
}

const is = kind => event => run.kinds[event] === kind;
const isElection = event => run.kinds[event] === IMPORTANT && run.states[run.state[event]][ROLE] === 'candidate';
const goesDown = event => run.kinds[event] === FAULT && run.states[run.state[event]][ROLE] === 'down';
// If the run has broken a rule, that failure must not get lost among the crashes of its nodes.
const isFailure = run.kinds.includes(FAILURE) ? is(FAILURE) : goesDown;

function jump(matches, direction) {
  pause();
  const next = run.next(current, direction, matches);
  // After the last one, start again from the other end.
  choose(next >= 0 ? next : run.next(direction > 0 ? -1 : run.size, direction, matches));
}

function search(direction) {
  const wanted = at('search').value.trim().toLowerCase();
  timeline.found = null;
  at('found').textContent = '';
  if (wanted) {
    const matching = texts => texts.map(text => text.toLowerCase().includes(wanted));
    const captions = matching(run.texts), messages = matching(run.messages.texts);
    const hasMessage = (groups, event) => groups.get(event)?.some(message => messages[run.messages.text[message]]);
    const matches = event => captions[run.short[event]] || captions[run.why[event]]
      || hasMessage(run.sentBy, event) || hasMessage(run.receivedBy, event);
    const found = [];
    for (let event = 0; event < run.size; event++) if (isShown(event) && matches(event)) found.push(event);
    timeline.found = new Set(found);
    if (found.length && direction) {
      const next = direction > 0 ? found.find(event => event > current) ?? found[0]
        : found.findLast(event => event < current) ?? found.at(-1);
      pause();
      choose(next);
    }
    const index = found.indexOf(current);
    at('found').textContent = found.length ? `${index < 0 ? '' : `${index + 1} of `}${found.length}` : 'nothing';
  }
  timeline.request();
}

function showRoutine() {
  timeline.routine = at('routine').checked;
  timeline.layout();
  if (!isShown(current)) current = Math.max(run.next(current, -1, isShown), run.rows[0] ?? 0);
  choose(current);
  search(0);  // Only the shown events count as found.
}

const KEYS = {
  ArrowDown: () => { pause(); step(1); }, ArrowRight: () => { pause(); step(1); },
  ArrowUp: () => { pause(); step(-1); }, ArrowLeft: () => { pause(); step(-1); },
  PageDown: () => { for (let n = 0; n < 10; n++) step(1); }, PageUp: () => { for (let n = 0; n < 10; n++) step(-1); },
  Home: () => choose(run.rows[0]), End: () => choose(run.rows.at(-1)),
  ' ': play, e: () => jump(isElection, 1), E: () => jump(isElection, -1), n: () => jump(is(NOTE), 1), N: () => jump(is(NOTE), -1), f: () => jump(isFailure, 1), F: () => jump(isFailure, -1),
  '/': () => at('search').focus(), h: () => { at('routine').checked = !at('routine').checked; showRoutine(); },
};

addEventListener('keydown', pressed => {
  const inField = pressed.target.matches('input[type=search], select');
  if (pressed.ctrlKey || pressed.altKey || pressed.metaKey) return;
  if (inField) {
    if (pressed.key === 'Escape') at('timeline').focus();
    return;
  }
  if (pressed.key === ' ' && pressed.target.matches('button, input, summary')) return;
  const action = KEYS[pressed.key];
  if (action) { pressed.preventDefault(); action(); }
});
// A control would keep the focus after a click, and take the next space. `detail` is 0 if a key has pressed it.
addEventListener('click', click => {
  if (click.detail && click.target.matches('button, summary, #routine')) at('timeline').focus({ preventScroll: true });
});
// A click on the name of a node, above its lane or beside its log, goes to the next event of that node.
addEventListener('click', click => {
  const { node } = click.target.dataset;
  if (node !== undefined) jump(event => run.at[event] === Number(node) && isShown(event), 1);
});
at('back').onclick = () => { pause(); step(-1); };
at('forward').onclick = () => { pause(); step(1); };
at('play').onclick = play;
at('speed').onchange = () => { if (timer !== null) { pause(); play(); } };
at('election').onclick = () => jump(isElection, 1);
at('note').onclick = () => jump(is(NOTE), 1);
at('failure').onclick = () => jump(isFailure, 1);
at('search').oninput = () => search(0);
at('search').onkeydown = pressed => { if (pressed.key === 'Enter') search(pressed.shiftKey ? -1 : 1); };
at('routine').onchange = showRoutine;
onresize = prefersDark.onchange = () => { applyTheme(); timeline.layout(); choose(current); };

applyTheme();
at('title').textContent = document.title;
at('routine').checked = run.routine;
at('election').disabled = run.next(-1, 1, isElection) < 0;
at('note').hidden = !run.kinds.includes(NOTE);
at('failure').hidden = !run.kinds.includes(FAILURE);
document.body.classList.toggle('embedded', self !== top);
document.body.style.setProperty('--nodes', run.ids.length);
timeline.layout();
// Begin where there is something to say.
choose([FAILURE, NOTE].map(kind => run.kinds.indexOf(kind)).find(event => event >= 0) ?? run.rows[0]);
document.documentElement.dataset.ready = 'yes';
