
// Loads the file of a workflow, and describes what went wrong. See convert.cjs.

const fs = require('node:fs')
const path = require('node:path')
const { inspect } = require('node:util')

// What the sandbox allows instead. Its errors do not say this.
const ALLOWED = {
  EACCES:
    'the sandbox lets code write only in its own folder (use a relative path or `os.tmpdir()`), and read only its ' +
    'packages and some files of the system',
  EPERM: 'the sandbox has no Unix sockets, and lets code end only what it has started',
}
// The beginning of a function whose first parameter is `settings`, and of one without parameters.
const TAKES_SETTINGS = /^(?:[^(=]*\(|async\b)?\s*_?settings\s*[,)=]/
// The beginning of a function that would take the settings for the request, or the other way round.
const IS_UNCLEAR = /^(?:[^(=]*\(|async\b)?\s*(?:\.\.\.|_?ctx\s*[,)=]|_?settings\s*,\s*_?request\b|(?!_?settings\b)\w+\s*,\s*_?ctx\b)/
const TAKES_NOTHING = /^[^(=]*\(\s*\)/

/** Creates a file or folder of the runner. A full disk is no mistake in the file, so the step runs again without using an attempt. */
function prepare(create) {
  try {
    create()
  } catch (error) {
    throw new Refused(`the code has not run, because the disk cannot be written: ${error.code}`, 'PYTHON_LOST')
  }
}

/** The file of a workflow. */
class File {
  constructor(name, source) {
    this.name = name
    // The name in stack traces. V8 ignores one with spaces or quotation marks.
    this.shown = name.replace(/[\s'"]/g, '_')
    this.source = source
  }

  /** Writes the file into a folder in which imports find `modules`, and runs it. Throws whatever the file throws. */
  async load(folder, modules, isStrict) {
    const text = this.name.endsWith('.ts') ? this.withoutTypes() : this.source
    const isCommon = this.name.endsWith('.cjs') || (!this.name.endsWith('.mjs') && isCommonJs(text))
    this.path = path.join(folder, isCommon ? 'workflow.cjs' : 'workflow.mjs')
    prepare(() => fs.symlinkSync(modules, path.join(folder, 'node_modules')))
    prepare(() => fs.writeFileSync(this.path, `${text}\n//# sourceURL=${this.shown}`))
    process.argv = [process.execPath, this.path]
    let exported
    try {
      exported = isCommon ? require(this.path) : await import(require('node:url').pathToFileURL(this.path))
    } catch (error) {
      throw (error instanceof SyntaxError && this.mistake()) || error
    }
    this.workflow = [exported?.workflow, exported?.default, exported].find((one) => typeof one === 'function')
    if (!this.workflow) {
      const message = 'exports no function: write `export default async function (request, settings, ctx)`'
      throw new Refused(message, 'PYTHON_LOAD')
    }
    const head = Function.prototype.toString.call(this.workflow).replace(/\/\*[^]*?\*\/|\/\/.*/g, '')
    if (isStrict && IS_UNCLEAR.test(head)) {
      const message = 'the parameters must be `(request, settings, ctx)` or `(settings, ctx)`, also those of a wrapper'
      throw new Refused(message, 'PYTHON_LOAD')
    }
    // The text of a bound function shows no parameters.
    this.takesRequest = !TAKES_SETTINGS.test(head) && !(TAKES_NOTHING.test(head) && this.workflow.length === 0)
  }

  /** Returns the source with spaces instead of its types, so that lines and columns stay. */
  withoutTypes() {
    const { stripTypeScriptTypes } = require('node:module')
    // Otherwise each log would begin with a warning about an experimental feature.
    const { emitWarning } = process
    process.emitWarning = () => {}
    try {
      return stripTypeScriptTypes(this.source)
    } catch (error) {
      // The stack begins with the line and its text.
      throw this.mistakeIn(String(error.stack)) ?? new Refused(error.message, 'PYTHON_LOAD')
    } finally {
      process.emitWarning = emitWarning
    }
  }

  /** Returns the syntax error of the file with its line, which the error of `import` does not have. */
  mistake() {
    const checked = require('node:child_process').spawnSync(process.execPath, ['--check', this.path])
    return this.mistakeIn(String(checked.stderr))
  }

  /** Reads a syntax error as Node.js prints it: the place, the text there, and the message. */
  mistakeIn(printed) {
    const [, line, excerpt, message] = /^.*:(\d+)\n([^]*?)\n(SyntaxError.*)/.exec(printed) ?? []
    if (!line) return undefined
    const mistake = new Refused(message.replace(/ \[ERR_\w+\]/, ''), 'PYTHON_LOAD')
    return Object.assign(mistake, { line: Number(line), trace: `${this.name}:${line}\n${excerpt}\n${mistake.message}` })
  }

  /** Describes a thrown value for the host. */
  failureOf(error, code, limits, isConfined) {
    let { message, line, trace = '' } = error instanceof Refused ? error : this.describe(error)
    if (error instanceof Refused) code = error.code
    else if (isConfined && error?.syscall && Object.hasOwn(ALLOWED, error.code)) message += `: ${ALLOWED[error.code]}`
    if (code === 'PYTHON_LOAD') message = `${this.name}${line ? `:${line}` : ''}: ${message}`
    const traceback = cut(trace, limits.traceback_bytes)
    return { code, message: cut(message, limits.message_bytes), traceback, line: line ?? null, module: null }
  }

  describe(error) {
    if (!(error instanceof Error)) return { message: `the code has thrown ${inspect(error)}` }
    const missing = this.missing(error)
    if (missing) return missing
    // `inspect` would add all properties, and those of HTTP clients contain the headers with their tokens.
    const stacks = []
    for (let one = error; one instanceof Error && stacks.length < 10; one = one.cause) stacks.push(String(one.stack))
    const isOurs = (line) => /^\s+at /.test(line) && (line.includes(__filename) || line.includes('node:internal/'))
    const lines = this.short(stacks.join('\nCaused by: ')).split('\n')
    const trace = lines.filter((line) => !isOurs(line)).join('\n')
    const own = this.shown.replace(/\W/g, '\\$&')
    const line = Number(new RegExp(`^(?:\\s+at (?:.*[ (])?)?${own}:(\\d+)`, 'm').exec(trace)?.[1]) || undefined
    const cause = error.cause instanceof Error ? `: ${error.cause.message}` : ''
    return { message: this.short(`${error.name}: ${error.message}${cause}`), line, trace }
  }

  /** Describes an import of the file itself that has failed. If a package misses another one, this would not help. */
  missing(error) {
    const [, name, from] = /^Cannot find \w+ '(.*)'(?: imported from |\nRequire stack:\n- )(.*)/.exec(error.message) ?? []
    if (!name || from !== this.path || name.includes('/node_modules/')) return undefined
    const wanted = name.replace(path.dirname(this.path), '.')
    const line = this.source.split('\n').findIndex((text) => /import|from|require/.test(text) && text.includes(wanted))
    const message = /^[./]/.test(wanted)
      ? `imports ${wanted}, but a workflow is a single file: move that code into ${this.name}`
      : `imports ${wanted}, which no dependency provides: add it to \`dependencies\` in the \`// /// script\` block`
    return { message, line: line + 1 || undefined }
  }

  /** Removes the folders of this machine from a text. */
  short(text) {
    const named = text.replaceAll(`file://${this.path}`, () => this.shown).replaceAll(this.path, () => this.shown)
    return named.replace(/(?<=[\s(])(?:file:\/\/)?\/[^\s(]*?\/node_modules\//g, 'node_modules/')
  }
}

/** Returns whether a file uses `module.exports`. As in Node.js, only a file without `import` and `export` does. */
function isCommonJs(text) {
  try {
    require('node:vm').compileFunction(text)
    return true
  } catch {
    return false
  }
}

/** Leaves out the middle of a long text. */
function cut(text, limit) {
  const bytes = Buffer.from(text)
  if (bytes.length <= limit) return bytes.toString()
  const half = Math.floor(limit / 2) - 40
  // The host hides a part of a secret only directly beside the marker, so half a letter must not stand between them.
  const isInsideLetter = (at) => (bytes[at] & 0xc0) === 0x80
  let [from, to] = [half, bytes.length - half]
  while (isInsideLetter(from)) from -= 1
  while (isInsideLetter(to)) to += 1
  return `${bytes.subarray(0, from)}\n… ${number(to - from)} bytes left out …\n${bytes.subarray(to)}`
}
