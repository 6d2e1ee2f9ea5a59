// The draft of a flow: its text, with undo, validation and saving. The canvas, the panels and the editor all change this
// text, and nothing else holds a part of the draft.

import { create } from '@bufbuild/protobuf'
import { flows } from '../../api/client'
import { apiError } from '../../api/error'
import { type Flow, type Problem, ProblemSchema, Severity } from '../../api/generated/tidemill/v1/flow_pb'
import { Action } from '../../lib/data.svelte'
import { setValue } from '../../lib/document/edit'
import { readText } from '../../lib/document/flow-text'
import { History } from '../../lib/document/history'
import { isMisread, textOf } from '../../lib/document/stored'
import { plainName, reference, seenIn, sharedId } from '../../lib/environment'
import { type FlowGraph, isObject, readGraph } from '../../lib/graph/graph'
import { writeJson } from '../../lib/json/write'
import { type Unfinished, forget, keep, kept } from './kept-drafts'

/** Pauses after the last change, in ms. */
const VALIDATE_AFTER = 300
const SAVE_AFTER = 1000
/** Pause before a save is tried again that got no answer, in ms. */
const SAVE_AGAIN = 5000
/** The error code of `expected_revision`. */
const WRONG_REVISION = 'TM0112'

/**
 * `invalid`: the server stores no draft with errors, so this browser keeps the text. `lost`: the server did not answer.
 * `conflict`: somebody else has changed the draft. `refused`: the server has rejected it for another `reason`.
 */
export type Saving = 'saved' | 'waiting' | 'saving' | 'invalid' | 'lost' | 'conflict' | 'refused'

export class Draft {
  text = $state.raw('')
  readonly source = $derived(readText(this.text))
  #drawn: FlowGraph = { nodes: [], edges: [] }
  /** The graph of the text. While the text has syntax errors, it is the last one that could be read. */
  readonly graph: FlowGraph = $derived.by(() => {
    if (this.source.problems.length === 0) this.#drawn = withLastingKeys(readGraph(this.source.value))
    return this.#drawn
  })
  #serverProblems = $state.raw<Problem[]>([])
  /** Saving another name would rename the flow at once in all environments, without a new version. */
  readonly #nameProblem = $derived.by(() => {
    const name = nameOf(this.text)
    if (!this.flow?.latestVersion || name === undefined || name === plainName(this.flow)) return undefined
    const message = `Keep the name ${plainName(this.flow)} here. To rename a published flow, choose Rename… in its menu.`
    return create(ProblemSchema, { pointer: '/name', message, severity: Severity.ERROR })
  })
  readonly problems = $derived(this.#nameProblem ? [this.#nameProblem, ...this.#serverProblems] : this.#serverProblems)
  #unfinished = $state.raw<Unfinished[]>([])
  /** Fields whose text is not JSON yet. The draft has an older value there, so it is not saved, played or published. */
  readonly unfinished = $derived(
    this.#unfinished.filter(({ node }) => node === '' || this.graph.nodes.some(({ id }) => id === node)),
  )
  saving = $state.raw<Saving>('saved')
  /** Why the server rejected the draft, if `problems` does not say it. */
  reason = $state.raw('')
  /** The version of somebody else, while `saving` is `conflict`. */
  theirs = $state.raw<Flow>()
  /** The draft as the server stores it. */
  flow = $state.raw<Flow>()
  /** The server has read another flow from the stored YAML than the console does. */
  readonly isMisread = $derived.by(() => this.flow !== undefined && isMisread(this.flow))
  /** The last revision of somebody else that has replaced the text without a conflict. 0 if there was none. */
  receivedRevision = $state.raw(0n)
  canUndo = $state.raw(false)
  canRedo = $state.raw(false)

  #history = new History()
  /** The text that the server has. */
  #base = ''
  /** The revision of `#base`. During a conflict, `flow` can have a newer one. */
  #baseRevision = 0n
  #validation = 0
  #save = 0
  #isGone = false
  /** A request is on its way. While the server does not answer, `saving` stays `lost`. */
  #isSending = false
  readonly #apply = new Action((requestId, document: string, flow: Flow) => {
    return flows.applyFlow({ document, flowId: sharedId(flow), expectedRevision: flow.draftRevision, requestId })
  })

  readonly hasErrors = $derived(
    this.source.problems.length + this.unfinished.length > 0 ||
      this.problems.some(({ severity }) => severity === Severity.ERROR),
  )

  readonly #mayWrite: () => boolean

  constructor(mayWrite: () => boolean = () => true) {
    this.#mayWrite = mayWrite
  }

  /** The person may change the draft. Otherwise `change` does nothing. */
  get canWrite(): boolean {
    return this.#mayWrite()
  }

  /** The text from which this draft and that of somebody else began. */
  get base(): string {
    return this.#base
  }

  /** Takes what the server has: at the start, and when somebody else has changed the draft. */
  receive(flow: Flow): void {
    const isOther = !this.flow || reference(flow) !== reference(this.flow)
    // The server may have taken what is being sent, and its answer is still on the way.
    if (!isOther && this.#isSending) return
    if (!isOther && flow.draftRevision <= (this.flow?.draftRevision ?? 0n)) {
      if (flow.draftRevision === this.flow?.draftRevision) this.flow = flow
      return
    }
    const text = textOf(flow)
    if (isOther) {
      // A reader's old text must not reach the draft on the day on which she may write.
      if (!this.canWrite) forget(sharedId(flow))
      const own = kept(sharedId(flow))
      this.#unfinished = own?.unfinished ?? []
      this.#history.clear()
      this.#setBase(own?.base ?? text, own?.revision ?? flow.draftRevision)
      this.flow = flow
      this.text = own?.text ?? text
      this.saving = 'saved'
      if (own && own.revision !== flow.draftRevision && own.text === own.base) {
        this.#setBase(text, flow.draftRevision)
        this.text = text
      }
      if (own && own.revision !== flow.draftRevision && own.text !== own.base) this.#collide(flow)
      else if (own) this.#changed()
      else this.#validateSoon(0)
    } else if (this.text === this.#base) {
      this.#history.clear()
      this.#setBase(text, flow.draftRevision)
      this.flow = flow
      this.text = text
      this.receivedRevision = flow.draftRevision
      this.#validateSoon(0)
    } else this.#collide(flow)
    this.#noteHistory()
  }

  /** Changes the text. `topic` names the field in which somebody types, so that undo takes back whole words. */
  change(text: string, topic = ''): void {
    if (text === this.text || !this.canWrite) return
    this.#history.note(this.text, text, topic, Date.now())
    this.text = text
    this.#changed()
  }

  /** Changes the text, but keeps the name that the flow has now. */
  changeExceptName(text: string): void {
    const name = this.flow && plainName(this.flow)
    const needsName = name && nameOf(text) !== name && readText(text).problems.length === 0
    this.change(needsName && isObject(readText(text).value) ? setValue(text, ['name'], name) : text)
  }

  /** Keeps the text of a field that is not JSON yet. `undefined` drops it. */
  hold(node: string, label: string, text: string | undefined): void {
    const others = this.#unfinished.filter((each) => each.node !== node || each.label !== label)
    if (!this.canWrite || (text === undefined && others.length === this.#unfinished.length)) return
    this.#unfinished = text === undefined ? others : [...others, { node, label, text }]
    this.#changed()
  }

  /** Lets the unfinished texts of a node follow its new id. */
  renamed(from: string, to: string): void {
    this.#unfinished = this.#unfinished.map((each) => (each.node === from ? { ...each, node: to } : each))
  }

  undo = (): void => this.#go(this.#history.undo(this.text))
  redo = (): void => this.#go(this.#history.redo(this.text))

  /** Ends a conflict with a text that replaces both versions. */
  settle(text: string): void {
    if (!this.theirs) return
    this.#setBase(textOf(this.theirs), this.theirs.draftRevision)
    this.flow = this.theirs
    this.theirs = undefined
    this.saving = 'waiting'
    this.#history.note(this.text, text, '', Date.now())
    this.text = text
    this.#changed()
  }

  /** Sends what has not been sent yet. Returns whether the server now has the whole draft. */
  async flush(): Promise<boolean> {
    clearTimeout(this.#save)
    while (this.#isSending) await new Promise((resolve) => setTimeout(resolve, 50))
    if (this.text !== this.#base || this.saving !== 'saved') await this.#send()
    return this.saving === 'saved'
  }

  /** Nobody looks at the draft any more. The typed text is sent now. */
  end(): void {
    if (this.saving === 'waiting') void this.flush()
    this.#isGone = true
    clearTimeout(this.#validation)
  }

  #go(text: string): void {
    if (text === this.text || !this.canWrite) return
    this.text = text
    this.#changed()
  }

  #setBase(text: string, revision: bigint): void {
    this.#base = text
    this.#baseRevision = revision
  }

  #noteHistory(): void {
    ;[this.canUndo, this.canRedo] = [this.#history.canUndo, this.#history.canRedo]
  }

  #changed(): void {
    this.#noteHistory()
    if (!this.flow) return
    const { text, unfinished } = this
    keep(sharedId(this.flow), { text, base: this.#base, revision: this.#baseRevision, unfinished })
    this.#validateSoon(VALIDATE_AFTER)
    if (this.saving === 'conflict') return
    if (!this.#isSending && this.saving !== 'lost') this.saving = 'waiting'
    this.#saveSoon(SAVE_AFTER)
  }

  #saveSoon(pause: number): void {
    clearTimeout(this.#save)
    this.#save = window.setTimeout(() => void this.#send(), pause)
  }

  #validateSoon(pause: number): void {
    clearTimeout(this.#validation)
    this.#validation = window.setTimeout(async () => {
      const document = this.text
      try {
        const { problems } = await flows.validateFlow({ document })
        if (document === this.text) this.#serverProblems = problems
      } catch {
        // Validation is a help. Saving says what is wrong with the connection.
      }
    }, pause)
  }

  async #send(): Promise<void> {
    if (!this.flow || this.#isSending || this.saving === 'conflict') return
    const [text, flow] = [this.text, this.flow]
    if (this.unfinished.length > 0) {
      this.saving = 'invalid'
      this.reason = `${unfinishedWords(this.unfinished[0])}.`
      return
    }
    if (this.#nameProblem) {
      this.saving = 'invalid'
      this.reason = this.#nameProblem.message
      return
    }
    if (this.saving !== 'lost') this.saving = 'saving'
    this.reason = ''
    this.#isSending = true
    const answer = await this.#apply.run(text, flow)
    this.#isSending = false
    if (answer?.flow) {
      this.#setBase(text, answer.flow.draftRevision)
      // The answer describes the flow in `default`, but the buttons of the page must act in its own environment.
      this.flow = seenIn(answer.flow, flow.environment)
      if (this.text === text && this.unfinished.length === 0) {
        this.saving = 'saved'
        forget(sharedId(flow))
      } else {
        this.saving = 'waiting'
        this.#changed()
      }
      return
    }
    const error = this.#apply.error
    if (error?.code === WRONG_REVISION) {
      await this.#fetchTheirs(reference(flow))
      return
    }
    if (error?.kind === 'invalid') {
      this.saving = 'invalid'
      this.reason = error.message
      this.#validateSoon(0)
      if (this.text !== text) this.#changed()
      return
    }
    this.reason = error?.message ?? ''
    if (error?.isPassing || error?.kind === 'not_signed_in') {
      this.saving = 'lost'
      if (!this.#isGone) this.#saveSoon(SAVE_AGAIN)
      return
    }
    this.saving = 'refused'
    if (error?.kind !== 'not_allowed') return
    // The person has lost the permission. The page shows what the server has, and nothing is sent later.
    clearTimeout(this.#save)
    this.text = this.#base
    this.#history.clear()
    this.#noteHistory()
    forget(sharedId(flow))
  }

  async #fetchTheirs(id: string): Promise<void> {
    try {
      const { flow } = await flows.getFlow({ flow: id })
      if (flow) this.#collide(flow)
    } catch (reason) {
      this.saving = 'lost'
      this.reason = apiError(reason).message
      if (!this.#isGone) this.#saveSoon(SAVE_AGAIN)
    }
  }

  /** Somebody else has changed the draft. The same change is no conflict. */
  #collide(flow: Flow): void {
    const { value, problems } = readText(textOf(flow))
    // The server may read more from a text with problems than `value` has.
    if (problems.length === 0 && writeJson(value) === writeJson(readText(this.text).value)) {
      this.#setBase(this.text, flow.draftRevision)
      this.flow = flow
      this.saving = 'saved'
      if (this.unfinished.length === 0) forget(sharedId(flow))
      return
    }
    this.theirs = flow
    this.saving = 'conflict'
  }
}

/**
 * Names each edge by its ends. With a key from its place in the list, a selection would jump to another edge when the
 * list changes. Parallel edges differ only by their places, so they all get new keys when their number changes.
 */
function withLastingKeys({ nodes, edges }: FlowGraph): FlowGraph {
  const parallel = new Map<string, number[]>()
  const named = edges.map((edge) => {
    const key = `edge ${edge.source} ${edge.target}`
    parallel.set(key, [...(parallel.get(key) ?? []), edge.index])
    return { ...edge, key }
  })
  for (const edge of named) {
    const places = parallel.get(edge.key) ?? []
    if (places.length > 1) edge.key += ` ${places.indexOf(edge.index) + 1} of ${places.length}`
  }
  return { nodes, edges: named }
}

/** Returns the name in a text. The server also accepts a list with one document. */
function nameOf(text: string): string | undefined {
  const [document] = [readText(text).value].flat()
  return isObject(document) && typeof document.name === 'string' ? document.name : undefined
}

export function unfinishedWords({ node, label }: Unfinished): string {
  return `${label}${node && ` of ${node}`} is not JSON yet`
}
