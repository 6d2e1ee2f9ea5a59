
// Loads one file and runs its workflow once. See convert.cjs.
//
// Started in the sandbox as `node runner.cjs NODE_MODULES SANDBOX READABLE…`, with a Unix socket as standard input. There,
// the host sends the frames of main.py: an empty one, then the file, then perhaps the run. This process runs users' code, which
// can change everything here. So it enforces nothing: the host and the keeper do (watch.rs, sandbox/keeper.rs).

// The sandbox moves the socket, see sandbox/start.rs.
const HOST = Number(process.env.TIDEMILL_HOST_SOCKET ?? 0)
delete process.env.TIDEMILL_HOST_SOCKET
const { readSync, writeSync } = fs
const exit = process.reallyExit.bind(process)
/** The durable steps of the run, once it has begun. */
let steps

async function main() {
  const [modules, enforced] = process.argv.slice(2)
  // The first asynchronous call starts more threads, and Node.js aborts if the kernel refuses one. Until the empty frame is
  // answered, the host knows that the file is not at fault.
  fs.stat('.', () => {})
  receive()
  send({})
  const [{ file: name, limits, is_strict: isStrict }, source] = receive()
  const file = new File(name, source.toString())
  let failure = 'PYTHON_LOAD'
  const fail = (error) => finish({ error: file.failureOf(error, failure, limits, enforced.startsWith('files')) })
  process.on('uncaughtException', (error, origin) => {
    if (origin !== 'unhandledRejection' || !steps?.areRunning) return fail(error)
    // A step may fail while the code still awaits another one, whose result must be saved.
    console.error(`the run fails when its steps have ended: ${file.describe(error).message}`)
    steps.abort(error)
  })
  process.on('beforeExit', () => {
    fail(steps?.failure ?? new Refused('the code waits for a promise that nothing will settle', failure))
  })
  process.on('exit', (status) => {
    const kind = failure === 'PYTHON_LOAD' ? failure : 'PYTHON_EXIT'
    fail(new Refused(`the code has called process.exit(${status})`, kind))
  })
  try {
    await file.load(enter(), modules, isStrict)
    // Where the kernel cannot limit signals, the sandbox refuses all of them.
    const sandbox = enforced === 'files' ? 'files, signals' : enforced
    send({ error: null, takes_request: file.takesRequest, version: process.versions.node, sandbox })
    failure = 'PYTHON_EXCEPTION'
    finish(...(await run(file, ...receive(), limits)))
  } catch (error) {
    fail(error)
  }
}

/** Prepares this process for the code. Returns a folder for the file, beside the empty one in which the code works. */
function enter() {
  const [code, files] = ['code', 'files'].map((name) => path.resolve(name))
  for (const folder of [code, files]) prepare(() => fs.mkdirSync(folder, 0o700))
  process.chdir(files)
  Object.assign(process.env, { HOME: files, TMPDIR: files })
  // A run that is killed has printed everything until then.
  for (const stream of [process.stdout, process.stderr]) stream._handle?.setBlocking(true)
  // The real one is the socket of the host.
  let nothing
  const get = () => (nothing ??= require('node:stream').Readable.from([]))
  Object.defineProperty(process, 'stdin', { get, configurable: true })
  // The original reads /proc, which the sandbox hides. Many packages call it.
  const rss = () => process.resourceUsage().maxRSS * 1024
  const memoryUsage = () => {
    const { total_heap_size, used_heap_size, external_memory: external } = require('node:v8').getHeapStatistics()
    return { rss: rss(), heapTotal: total_heap_size, heapUsed: used_heap_size, external, arrayBuffers: external }
  }
  process.memoryUsage = Object.assign(memoryUsage, { rss })
  return code
}

/** Returns the answer of a workflow: the head of the frame, and the parts of its body. */
async function run(file, head, body, limits) {
  let end = 0
  const next = (size) => body.subarray(end, (end += size))
  const data = next(head.data)
  const files = head.attachments.map(([name, size]) => [name, next(size)])
  const recorded = new Map(head.checkpoints.map(([name, size]) => [name, next(size)]))
  const { settings } = head
  const before = textsOf(settings)
  steps = new Steps(head.idempotency_key, recorded, limits.result_bytes, head.can_store)
  const request = file.takesRequest ? [requestOf(head.headers, JSON.parse(data), files, head.declared)] : []
  const { workflow } = file
  const { result, sleep } = await steps.around(() => workflow(...request, settings, steps.context()))
  if (sleep) return [{ error: null, sleep }]
  const [status, headers, answer] = file.takesRequest ? answerOf(result, limits) : [200, {}, result]
  const [json, attachments] = payloadOf(answer, headers, limits)
  const sizes = attachments.map(([name, content]) => [name, content.length])
  const changes = changesOf(settings, before, head.secrets, limits)
  const done = { error: null, status, headers, data: json.length, attachments: sizes, ...changes }
  return [done, [json, ...attachments.map(([, content]) => content)]]
}

/** Sends the last frame, and ends this process. Timers and connections would keep it alive. */
function finish(done, parts) {
  const { userCPUTime, systemCPUTime, maxRSS } = process.resourceUsage()
  const used = { cpu_ms: Math.round((userCPUTime + systemCPUTime) / 1000), memory_mib: Math.ceil(maxRSS / 1024) }
  send({ ...done, ...used }, parts)
  exit(0)
}

/** Returns head and body of a frame. */
function receive() {
  const sizes = read(8)
  const [rest, headSize] = [read(sizes.readUInt32BE(0) - 4), sizes.readUInt32BE(4)]
  return [JSON.parse(rest.subarray(0, headSize)), rest.subarray(headSize)]
}

function read(size) {
  const content = Buffer.alloc(size)
  for (let done = 0; done < size; ) {
    // Without any bytes, the host has closed the socket.
    done += readSync(HOST, content, done, size - done) || exit(0)
  }
  return content
}

function send(head, parts = []) {
  const text = Buffer.from(JSON.stringify(head))
  const frame = Buffer.concat([Buffer.alloc(8), text, ...parts])
  frame.writeUInt32BE(frame.length - 4, 0)
  frame.writeUInt32BE(text.length, 4)
  for (let done = 0; done < frame.length; ) done += writeSync(HOST, frame, done)
}

main()
