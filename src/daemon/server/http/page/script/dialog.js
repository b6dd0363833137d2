// The dialog in which the visitor confirms an action. Only a button opens it, never an address.

/**
 * The action in the dialog:
 * - `verb`, `title` and `effect` say what it does, and `isHarsh` marks one that ends work;
 * - `fields` has the first values of the fields that it needs;
 * - `warning`, `words` and `run` get their values, and return a caution, the same action as a
 *   command, and the sentences that report it;
 * - `right` is what it takes, and `obstacle` why this page cannot do it at all.
 */
let action = null;

/** A field of several lines stays as it is: its last line may end with a space that was not typed. */
const valueOfField = (field) => (field.type === "textarea" ? field.value : field.value.trim());
const fieldValues = () => Object.fromEntries(Object.keys(action.fields ?? {}).map((name) => [name, valueOfField(at(`act-${name}`))]));

function showField(name, value) {
  const field = at(`act-${name}`);
  field.disabled = field.closest("label").hidden = value == null;
  field.value = value ?? "";
}

function openDialog(next) {
  // The outcome of an action must not be taken for that of the next one.
  if (at("act").dataset.stage === "busy") return at("act").showModal();
  action = next;
  const lack = lacks(action.right) ? `You do not have the right "${action.right}". ${remedyFor(action.right)}` : "";
  if (lack && !canSignIn()) action.obstacle ??= lack;
  put(at("act-title"), action.title);
  put(at("act-effect"), action.obstacle ?? `${action.effect} ${lack}`.trim());
  put(at("act-confirm"), action.verb);
  at("act-confirm").classList.toggle("harsh", Boolean(action.isHarsh));
  for (const { name } of at("act-fields").elements) showField(name, action.fields?.[name]);
  if (action.needsToken || ((lack || !visitor.identity) && canSignIn() && !action.obstacle)) showField("token", "");
  at("act-token").required = Boolean(action.needsToken);
  at("act-shell").open = Boolean(action.obstacle);
  setStage("asking");
  at("act").showModal();
  // Enter, pressed twice, must not confirm.
  (at("act-fields").querySelector(":enabled") ?? at("act-cancel")).focus();
}

/** A stage is `asking`, `busy`, `failed` or `done`. */
function setStage(stage, ...sentences) {
  const isOver = stage === "done" || Boolean(action.obstacle);
  at("act").dataset.stage = stage;
  at("act-outcome").replaceChildren(...sentences.filter(Boolean).map((sentence) => make("p", "", sentence)));
  at("act-confirm").hidden = isOver;
  at("act-confirm").disabled = stage === "busy";
  put(at("act-cancel"), isOver || stage === "busy" ? "Close" : "Cancel");
  showConsequences();
}

function showConsequences() {
  const values = fieldValues();
  put(at("act-warning"), action.warning?.(values));
  at("act-shell").hidden = !action.words;
  at("act-command").replaceChildren(...(action.words ? [command(...action.words(values))] : []));
}

async function confirmAction() {
  const [values, secret] = [fieldValues(), at("act-token").value.trim()];
  setStage("busy", "Waiting for the daemon.");
  try {
    if (secret) await signIn(secret);
    showField("token", null);
    setStage("done", ...(action.run ? await action.run(values) : [`You are signed in as ${visitor.identity}.`]));
    at("act-cancel").focus();
  } catch (error) {
    const isDenied = error.word === "denied" && action.right;
    if (isDenied && canSignIn()) showField("token", "");
    if (isDenied && !canSignIn()) at("act-shell").open = true;
    // A daemon that restarts, or whose storage fails, may have written the change.
    const isUnsure = ["unanswered", "closing", "storage"].includes(error.word);
    setStage("failed", isUnsure ? "This may or may not have been done. Check before you repeat it." : "Nothing was done.", error.message, isDenied && remedyFor(action.right));
  }
  if (!at("act").open) at("act").showModal();
}

at("act-form").oninput = showConsequences;
at("act-form").onsubmit = (event) => {
  event.preventDefault();
  if (!at("act-confirm").hidden && !at("act-confirm").disabled) confirmAction();
};
at("act-cancel").onclick = () => at("act").close();
