// Runs the functions of one component, one step at a time, as the hub's library ferryman calls them.
//
//     node runner.cjs COMPONENT [NODE_MODULES]
//
// Standard input is a socket to the host. Requests and answers are JSON after their length. The data of messages travels
// as JSON text inside them, so the host never parses it. The component can change everything here: the host trusts nothing.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { randomUUID } = require("node:crypto");
const diagnostics = require("node:diagnostics_channel");
const { EventEmitter } = require("node:events");
const fs = require("node:fs");
const http = require("node:http");
const Module = require("node:module");
const net = require("node:net");
const path = require("node:path");
const util = require("node:util");

const [folder, packages] = process.argv.slice(2);

/** How long a step waits for work that its function has left behind: if it has given nothing yet, and otherwise. */
const WAIT_MS = 10_000;
const WAIT_AFTER_RESULT_MS = 1_000;
/** Pause between two looks at this work. */
const LOOK_MS = 25;
/** The host hides secrets in the message of an error, and then cuts it to the server's lower limit. */
const ERROR_CHARS_MAX = 65_536;
const LEVELS = ["trace", "debug", "info", "warn", "error", "fatal"];
/** These need services of the hub that Tidemill does not have. */
const IGNORED_SETTINGS = ["idLinking", "storeRawRecord", "governance", "applyPolicy", "flowPolicy", "autoSaveSnapshots"];
const MESSAGE_KEYS = ["id", "data", "body", "metadata", "headers", "attachments", "passthrough"];
const RESULT_EVENTS = ["data", "error", "rebound", "snapshot", "updateSnapshot"];
const SHARED_THIS_ADVICE = "if the component keeps `this` between steps, set nodeSettings.freshProcess";

/** The step that runs now, or null. */
let current = null;
/** The step that has begun the present work. */
const origin = new AsyncLocalStorage();

/** An error that another attempt would have too. */
class Fatal extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
/** The errors of code that runs in `vm` have another prototype. */
const isError = (value) => value instanceof Error || util.types.isNativeError(value);
const parse = (text, otherwise) => (text ? JSON.parse(keepDigits(text)) : null) ?? otherwise;
const print = (line) => void process.stderr.write(`${line}\n`);
const note = (text) => print(`Tidemill: ${text}`);

/** Shortens the message of an error. The host hides the beginning of a secret only directly before this marker. */
function cut(message) {
  if (message.length <= ERROR_CHARS_MAX) return message;
  // Half of a surrogate pair would stand between the secret and the marker.
  const kept = message.slice(0, ERROR_CHARS_MAX).replace(/[\ud800-\udbff]$/, "");
  const leftOut = Buffer.byteLength(message.slice(kept.length));
  return `${kept}\n… ${leftOut.toLocaleString("en-US")} bytes left out …\n`;
}

/** Quotes the whole numbers that JavaScript would round. Most are ids, which must not become those of other records. */
function keepDigits(json) {
  if (!/\d{16}/.test(json)) return json;
  let isInText = false;
  const kept = json.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInText = !isInText;
    return !isInText && /^-?\d{16,}$/.test(token) && String(Number(token)) !== token ? `"${token}"` : token;
  });
  if (kept.length > json.length) note("whole numbers that JavaScript would round arrive as texts");
  return kept;
}

// Packages come from the component's folder and from its installation, never from folders above them.
const pathsAbove = Module._nodeModulePaths;
Module._nodeModulePaths = (from) => {
  const isOwn = (place) => [folder, packages].some((root) => root && place.startsWith(root + path.sep));
  return pathsAbove(from).filter(isOwn).concat(packages ?? []);
};
const requireOwn = Module.createRequire(path.join(folder, "component.json"));
let parsedManifest;
/** Reads the file at the first use, so that an error in it fails a step instead of the process. */
const manifest = () => (parsedManifest ??= JSON.parse(fs.readFileSync(path.join(folder, "component.json"), "utf8")));

/** Loads one function, so that a broken one does not affect the others. */
function load(name) {
  try {
    const { triggers, actions } = manifest();
    const functions = { __proto__: null, ...actions, ...triggers };
    if (!functions[name]) {
      const names = Object.keys(functions).join(", ");
      throw new Fatal("NO_SUCH_FUNCTION", `component.json has no function "${name}"; it has: ${names}`);
    }
    const loaded = requireOwn(path.join(folder, functions[name].main));
    if (typeof loaded.process !== "function") throw new Error("its file does not export `process`");
    return loaded.process;
  } catch (error) {
    if (error instanceof Fatal) throw error;
    print(util.inspect(error));
    const reason = String(error?.message ?? error).split("\n")[0];
    throw new Fatal("COMPONENT_NOT_LOADED", `cannot load "${name}" as component.json describes it: ${reason}`);
  }
}

/** Applies the JSONata of `nodeSettings`. A mapping that fails must not pass on the fields that it should remove. */
function transform(message, mapping) {
  const result = askFerryman(message, mapping);
  if (!mapping || result !== message) return result;
  // After an error, ferryman returns the message itself, but so does the mapping `$`. Only a failure skips the marker.
  const marker = randomUUID();
  if (askFerryman(message, `(${mapping}; "${marker}")`) === marker) return result;
  throw new Fatal("TRANSFORM_FAILED", "the JSONata in nodeSettings has failed; the log of the step shows why");
}

/** Applies JSONata with the component's own ferryman, so the result is the same as in the hub. */
function askFerryman(message, customMapping) {
  try {
    return requireOwn("@openintegrationhub/ferryman").transform(message, { customMapping }, false);
  } catch (error) {
    const reason = String(error?.message).split("\n")[0];
    throw new Fatal("COMPONENT_NOT_LOADED", `nodeSettings.applyTransform needs ferryman's transform: ${reason}`);
  }
}

/** Returns a logger like bunyan's. */
function createLogger(lowest) {
  const logger = { child: () => logger, level: () => lowest };
  for (const level of LEVELS) {
    const isShown = LEVELS.indexOf(level) >= LEVELS.indexOf(lowest);
    logger[level] = (...parts) => {
      if (isShown && parts.length > 0) print(`${level.toUpperCase()} ${util.format(...parts)}`);
      return isShown;
    };
  }
  return logger;
}

/** Counts the timers, sockets and requests that keep this process alive. */
const pendingWork = () => process.getActiveResourcesInfo().length;

/** Returns whether an HTTP request waits for its answer, or somebody still reads that. */
const isOpen = ({ destroyed, res }) => !destroyed && (!res || (!res.complete && res.readableFlowing !== null));

/** Returns whether this is a list of the results of `emit`, as from `Promise.all` or `Promise.allSettled`. */
function isListOfEmits(list) {
  const isEmpty = (item) =>
    item instanceof Promise || (item?.status === "fulfilled" && "value" in item ? item.value : item) === undefined;
  const items = list.flat();
  return items.length > 0 && items.every(isEmpty);
}

class Step {
  requests = new Set();
  /** The requests of `fetch`, each with its socket once it has one. */
  fetches = new Map();
  /** The sockets whose answers nobody reads at present. They do not keep the process alive. */
  unread = new Set();
  notes = new Set();
  messages = [];
  bytes = 0;
  hasReturned = false;
  hasEnded = false;
  /** The time of the last event. */
  activeAt = performance.now();
  apiKey = randomUUID();

  constructor(request) {
    this.request = request;
    this.settings = request.settings;
    this.isLast = Boolean(this.settings.freshProcess);
    this.workBefore = pendingWork();
    // This timer does not count as work.
    this.looking = setInterval(() => this.look(), LOOK_MS).unref();
  }

  async run() {
    try {
      const { request, settings } = this;
      const run = load(request.function);
      for (const name of IGNORED_SETTINGS) if (settings[name]) note(`nodeSettings.${name} has no effect`);
      if (settings.applyTransform && !["before", "after", "both"].includes(settings.applyTransform)) {
        note('nodeSettings.applyTransform has no effect unless it is "before", "after" or "both"');
      }
      const cfg = { ...request.fields, ...request.secret, nodeSettings: settings };
      const ids = { ...request.ids, function: request.function };
      const tokenData = { ...ids, apiKey: this.apiKey, fields: request.fields, nodeSettings: settings };
      const returned = await run.call(this.self(), this.input(), cfg, parse(request.state, {}), ids, tokenData);
      this.emitReturned(returned);
    } catch (error) {
      this.emit("error", error);
    }
    this.hasReturned = true;
    this.activeAt = performance.now();
  }

  /** Returns the `this` of the function. */
  self() {
    return Object.assign(new EventEmitter(), {
      emit: async (event, value) => this.emit(event, value),
      logger: createLogger(this.settings.devMode ? "trace" : "info"),
      getFlowVariables: () => ({}),
      getConfig: () => ({}),
    });
  }

  input() {
    const { data, metadata: text, headers } = this.request.input[0] ?? {};
    const { passthrough = {}, attachments = {}, ...metadata } = parse(text, {});
    this.passthrough = structuredClone(passthrough);
    const id = this.request.ids.messageId;
    let message = { id, data: parse(data, {}), metadata, headers: headers ?? {}, attachments, passthrough };
    if (["before", "both"].includes(this.settings.applyTransform)) {
      message = transform(message, this.settings.transformFunction);
    }
    if (!isObject(message) || "body" in message) return message;
    this.given = message;
    // Older components know `data` by this name.
    const body = { get: () => message.data, set: (value) => (message.data = value) };
    return Object.defineProperty(message, "body", body);
  }

  /** Copies the value at once, because components change an object after they have emitted it. */
  emit(event, value) {
    if (current !== this) return this.emitLate(event);
    // This is also how the callback of a shared connection looks, so the event must count.
    if (RESULT_EVENTS.includes(event) && (origin.getStore() ?? this) !== this) {
      const source = "a timer or connection of an earlier step, and may belong to that step";
      this.noteOnce(`"${event}" comes from ${source}: ${SHARED_THIS_ADVICE}`);
    }
    this.activeAt = performance.now();
    try {
      // Some components emit the error of their HTTP client as data, and that contains the headers with their tokens.
      if (event === "data") isError(value) ? this.fail(value) : this.add(value);
      else if (event === "error") this.fail(value);
      else if (event === "end") this.hasEnded = true;
      else if (event === "rebound") this.rebound = String(value?.message ?? value);
      else if (event === "snapshot") this.state = JSON.stringify(value);
      else if (event === "updateSnapshot") {
        this.state = JSON.stringify({ ...parse(this.state ?? this.request.state, {}), ...value });
      } else note(`the event "${event}" has no effect`);
    } catch (error) {
      this.fail(error instanceof Fatal ? error : new Fatal("NOT_JSON", `cannot copy "${event}": ${error?.message}`));
    }
  }

  emitReturned(value) {
    // `return this.emit(…)`, `return setTimeout(…)` and `return http.get(…)` return no message.
    if (!value || typeof value.unref === "function" || value instanceof EventEmitter) return;
    // Unlike the prototype, this also finds the objects of JSONata, of `vm` and of classes.
    const kind = Object.prototype.toString.call(value).slice(8, -1);
    // As from `Promise.allSettled`: a record is missing, and the error of an HTTP client contains its tokens.
    const isFailure = (item) => item?.status === "rejected" && isError(item.reason);
    const failure = kind === "Array" && value.flat().find(isFailure);
    if (failure) return this.fail(failure.reason);
    if (kind === "Array" && isListOfEmits(value)) return;
    // A function that emits its messages often ends with a call of a library, which returns an object of its own.
    const isInstance = kind === "Object" && Object.getPrototypeOf(Object.getPrototypeOf(value) ?? value) !== null;
    if (isInstance && this.messages.length > 0 && !isError(value)) {
      return note("the function has emitted messages, so the instance of a class that it returns is none");
    }
    if (kind === "Array" || kind === "Object" || isError(value)) this.emit("data", value);
    else note(`the function has returned a value of the type ${kind}, which is no message`);
  }

  emitLate(event) {
    if (RESULT_EVENTS.includes(event) && origin.getStore() === current) {
      // The event may belong to either step. The next attempt does not get this process.
      current.isLast = true;
      current.fail(`the function has emitted "${event}" with the \`this\` of an earlier step: ${SHARED_THIS_ADVICE}`);
    } else if (event !== "end") note(`an earlier step has emitted "${event}" after its end; this is lost`);
  }

  noteOnce(text) {
    if (!this.notes.has(text)) note(text);
    this.notes.add(text);
  }

  add(emitted) {
    if (this.error) return;
    const { applyTransform, transformFunction, secondTransformFunction } = this.settings;
    if (["after", "both"].includes(applyTransform)) {
      emitted = transform(emitted, secondTransformFunction || transformFunction);
    }
    const message = isCommand(emitted) && this.mayRoute(emitted) ? this.route(emitted) : this.convert(emitted);
    const { messagesMax, bytesMax } = this.request;
    this.bytes += Buffer.byteLength(message.data + message.metadata + JSON.stringify(message.headers));
    if (this.messages.push(message) > messagesMax || this.bytes > bytesMax) {
      const limit = this.bytes > bytesMax ? `${bytesMax} bytes` : `${messagesMax} messages`;
      const advice = "let it fetch fewer records in each run";
      throw new Fatal("TOO_MANY_MESSAGES", `the function has emitted more than ${limit}: ${advice}`);
    }
  }

  convert(emitted) {
    const isMessage = isObject(emitted) && ["data", "body", "metadata"].some((key) => key in emitted);
    const message = isMessage ? emitted : { data: emitted };
    const data = this.dataOf(message);
    const metadata = isObject(message.metadata) ? { ...message.metadata } : {};
    const passthrough = { ...this.passthrough };
    if (this.settings.passthrough) passthrough[this.request.ids.stepId] = { data, metadata: { ...metadata } };
    for (const [name, value] of Object.entries({ passthrough, attachments: message.attachments })) {
      if (isObject(value) && Object.keys(value).length > 0) metadata[name] = value;
    }
    const headers = Object.entries(isObject(message.headers) ? message.headers : {});
    return {
      data: JSON.stringify(data) ?? "null",
      metadata: JSON.stringify(metadata),
      headers: Object.fromEntries(headers.filter(([, value]) => typeof value === "string")),
    };
  }

  dataOf(message) {
    const { id, data, body } = message;
    const other = Object.keys(message).find((key) => !MESSAGE_KEYS.includes(key));
    // A record may have a field `metadata` of its own.
    if (!("data" in message || "body" in message)) return other === undefined ? undefined : message;
    if (other !== undefined) this.noteOnce(`keys beside "data" or "body" are dropped, such as "${other}"`);
    if (body === undefined || body === data) return data;
    // `{...msg, body}` still contains the data of the input.
    if (data === undefined || (id === this.given?.id && data === this.given?.data)) return body;
    this.noteOnce('a message has both "data" and "body"; "body" is dropped');
    return data;
  }

  /** Other components may pass on what an API or a sender has written, which must not choose the next steps. */
  mayRoute({ command }) {
    if (this.settings.logicGateway ?? /logic gateway/i.test(manifest().title)) return true;
    if (!["void", "run-next-steps"].includes(command)) return false;
    const advice = "emit it below `data`, or set nodeSettings.logicGateway";
    throw new Fatal("NO_LOGIC_GATEWAY", `only a logic gateway may emit the command "${command}": ${advice}`);
  }

  /** Sends the step's own message to the steps that a logic gateway has chosen. */
  route({ command, parameters }) {
    const message = { data: "null", metadata: "", headers: {}, ...this.request.input[0], is_own: true };
    if (command === "void") return { ...message, targets: [] };
    if (command !== "run-next-steps") return message;
    // The hub also writes `flow:step`.
    const targets = [parameters ?? []].flat().map((step) => String(step).split(":").pop());
    const unknown = targets.find((step) => !this.request.targets.includes(step));
    if (unknown === undefined) return { ...message, targets };
    throw new Fatal("NO_SUCH_TARGET", `"${unknown}" is not among the next steps: ${this.request.targets.join(", ")}`);
  }

  fail(error) {
    if (this.error) return;
    const fatal = error instanceof Fatal;
    if (!fatal) print(typeof error?.stack === "string" ? error.stack : util.inspect(error));
    const text = typeof error === "string" ? error : error?.message;
    const message = typeof text === "string" && text ? text : util.inspect(error);
    this.error = { code: fatal ? error.code : "COMPONENT_ERROR", message: cut(message), fatal };
    // Nothing that follows can change the result.
    if (fatal) this.finish(true);
  }

  /** Ends the step if the process never becomes idle, because some timer or socket stays. */
  look() {
    this.resumeReads();
    // The next page of an API is worth waiting for, however slow it is.
    if (this.requests.size > 0) this.activeAt = performance.now();
    for (const request of this.requests) if (!isOpen(request)) this.requests.delete(request);
    for (const [request, socket] of this.fetches) {
      // Bytes stay in the socket only if nobody reads the answer.
      if (!socket?.readableLength) this.activeAt = performance.now();
      if (request.completed || request.aborted || socket?.destroyed) this.fetches.delete(request);
      else if (!socket?.readableLength) return;
      else if (this.hasReturned) this.unread.add(socket.unref());
    }
    if (this.requests.size > 0 || (!this.hasReturned && !this.hasEnded)) return;
    const hasResult = this.hasEnded || this.messages.length > 0 || this.error || this.rebound !== undefined;
    const limit = this.hasReturned && hasResult ? WAIT_AFTER_RESULT_MS : WAIT_MS;
    const quiet = performance.now() - this.activeAt;
    // This holds for a pool that an earlier step has opened too: nothing shows whether a query waits there.
    if (quiet > limit) {
      note("the function has left timers or connections behind; if they emit something now, it is lost");
      this.finish();
    }
  }

  /** Waits again for the answers whose readers were only slow. Returns whether there are any. */
  resumeReads() {
    const resumed = [...this.unread].filter((socket) => !socket.readableLength);
    for (const socket of resumed) this.unread.delete(socket);
    for (const [request, socket] of this.fetches) if (!request.completed && resumed.includes(socket)) socket.ref();
    return resumed.length > 0;
  }

  /** Ends the step, because nothing is left that could emit. */
  idle() {
    if (this.resumeReads()) return void setImmediate(() => {});
    if (!this.hasReturned && !this.hasEnded) this.fail("the function waits for a promise that nothing can settle");
    this.finish();
  }

  /** Answers the host. `isLast` asks it to end this process, in which the function may still run. */
  finish(isLast = this.isLast) {
    if (current !== this) return;
    current = null;
    clearInterval(this.looking);
    const { messages, state, rebound, error } = this;
    const answer = error ? { error } : { messages, state, rebound };
    // Half of a surrogate pair is no text for the host.
    const whole = (_, value) => (typeof value === "string" ? value.toWellFormed() : value);
    const body = Buffer.from(JSON.stringify({ ...answer, isLast: isLast || !this.hasReturned }, whole));
    const length = Buffer.alloc(4);
    length.writeUInt32BE(body.length);
    host.ref().write(Buffer.concat([length, body]));
  }

  /** Returns the outputs of earlier steps. A step that the fields name, but that is unknown here, gets the message. */
  snapshots() {
    const { input, inputNodes, fields } = this.request;
    const outputs = new Map();
    JSON.stringify(fields, (key, value) => {
      if (key === "stepId") outputs.set(value, parse(input[0]?.data, {}));
      return value;
    });
    for (const [step, message] of Object.entries(this.passthrough)) outputs.set(step, message?.data);
    inputNodes.forEach((step, index) => outputs.set(step, parse(input[index].data, {})));
    // Rules name a field with or without `data.`.
    return [...outputs].map(([stepId, data]) => ({ stepId, snapshot: { data, ...data } }));
  }
}

function isCommand(emitted) {
  const hasOnlyCommand = () => Object.keys(emitted).every((key) => key === "command" || key === "parameters");
  return isObject(emitted) && typeof emitted.command === "string" && hasOnlyCommand();
}

// The logic gateway asks the hub's snapshot service. Without this address, it would ask a public server.
const snapshots = http.createServer((request, response) => {
  const isKnown = current && request.headers.authorization === `Bearer ${current.apiKey}`;
  const isList = request.method === "GET" && /^\/snapshots\/flows\/[^/]*\/steps(\?|$)/.test(request.url);
  response.writeHead(!isKnown ? 401 : isList ? 200 : 501, { "content-type": "application/json", connection: "close" });
  response.end(JSON.stringify(isKnown && isList ? { data: current.snapshots() } : {}));
});

diagnostics.subscribe("http.client.request.start", ({ request }) => current?.requests.add(request));
for (const channel of ["undici:request:create", "undici:client:sendHeaders"]) {
  // The request of a WebSocket never completes.
  diagnostics.subscribe(channel, ({ request, socket }) => request.upgrade || current?.fetches.set(request, socket));
}
// The timer of a step that has ended must not fail the next one.
globalThis.setTimeout = new Proxy(setTimeout, {
  apply(original, self, [callback, ...rest]) {
    const step = current;
    function guarded(...values) {
      try {
        return callback.apply(this, values);
      } catch (error) {
        if (!current || current === step) throw error;
        note(`a timer of an earlier step has failed: ${error?.stack ?? error}`);
        current.isLast = true;
      }
    }
    return original.call(self, step && typeof callback === "function" ? guarded : callback, ...rest);
  },
});
// Old versions of Node only warned of this. But it may be a record that is missing, while the snapshot moves on.
process.on("unhandledRejection", (error) => {
  if (!current || current.settings.ignoreRejections || (origin.getStore() ?? current) !== current) {
    return note(`nobody handles a rejected promise: ${error?.stack ?? error}`);
  }
  note("nobody handles a rejected promise; if it does not matter, set nodeSettings.ignoreRejections");
  current.fail(error);
});
process.on("uncaughtException", (error) => {
  if (!current) {
    print(util.inspect(error));
    process.exit(1);
  }
  if (current.workBefore > idleWork) note("this error may come from work that an earlier step has left behind");
  current.fail(error);
  current?.finish(true);
});
// The host's socket does not keep the process alive during a step, so Node reports here that all work is done.
process.on("beforeExit", () => current?.idle());

const host = new net.Socket({ fd: 0, readable: true, writable: true });
host.on("close", () => process.exit(0));
// The streams count as work once they exist.
void [process.stdout, process.stderr];
/** The amount of pending work before the component has run. */
let idleWork;

async function begin(request) {
  host.unref();
  // The last answer and this read may still count as work.
  await new Promise(setImmediate);
  idleWork ??= pendingWork();
  current = new Step(request);
  await origin.run(current, () => current.run());
}

snapshots.unref().listen(0, "127.0.0.1", () => {
  const address = `http://127.0.0.1:${snapshots.address().port}`;
  process.env.ELASTICIO_SNAPSHOTS_SERVICE_BASE_URL = process.env.SECRET_SERVICE_ENDPOINT = address;
  let chunks = [];
  let bytes = 0;
  // The host sends the next request only after the answer.
  host.on("data", (chunk) => {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes < 4 || bytes < 4 + Buffer.concat(chunks, 4).readUInt32BE()) return;
    const request = parse(Buffer.concat(chunks).toString("utf8", 4));
    [chunks, bytes] = [[], 0];
    begin(request);
  });
});
