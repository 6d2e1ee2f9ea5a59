// Asks once before something that cannot be undone.

import { route } from './route.svelte'

export interface Question {
  /** The action as a question, such as `Cancel 2 executions?`. */
  title: string
  /** The consequences of the action. */
  text?: string
  /** A risk that the person may not expect. */
  warning?: string
  /** The data with which the action works. */
  data?: string
  /** The label of the button that refuses, if `Cancel` would mislead. */
  refusal?: string
  /** The label of the button: the same verb as in the title. */
  verb: string
  /** The person must type this text, such as the name of a flow that is about to be deleted. */
  typed?: string
}

class Asked {
  question = $state.raw<Question>()
  answer: (yes: boolean) => void = () => {}
}

/** The question that the shell shows. */
export const asked = new Asked()

/** Shows a question. Returns whether the person has agreed. Going to another view means no. */
export function ask(question: Question): Promise<boolean> {
  asked.answer(false)
  return new Promise((resolve) => {
    asked.answer = (yes) => {
      asked.question = undefined
      asked.answer = () => {}
      resolve(yes)
    }
    asked.question = question
  })
}

/**
 * Returns an `ask` for code that awaits something first. It refuses if the person has left this view meanwhile: they
 * would take the question to be about the next one.
 */
export function askHere(): typeof ask {
  const isHere = route.stay()
  return async (question) => isHere() && ask(question)
}
