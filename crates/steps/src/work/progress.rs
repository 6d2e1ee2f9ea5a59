//! The latest progress text of each running step. It is meant for people, so it is only kept in memory and limited in
//! number.

use std::collections::{HashMap, VecDeque};

use tidemill_core::partition::hide_address_keys;
use tidemill_types::{StepId, limits::PROGRESS_STEPS_MAX};

/// Progress texts by step. If there are too many, the oldest step is removed.
#[derive(Default)]
pub(super) struct Progress {
    texts: HashMap<StepId, String>,
    order: VecDeque<StepId>,
}

impl Progress {
    pub fn set(&mut self, step: StepId, mut text: String) {
        hide_address_keys(&mut text);
        if self.texts.insert(step, text).is_some() {
            return;
        }
        self.order.push_back(step);
        // `order` may also contain steps that were removed earlier. This loop cleans them up.
        while self.order.len() > PROGRESS_STEPS_MAX {
            let Some(oldest) = self.order.pop_front() else {
                return;
            };
            self.texts.remove(&oldest);
        }
    }

    pub fn get(&self, step: StepId) -> Option<&String> {
        self.texts.get(&step)
    }

    pub fn remove(&mut self, step: StepId) {
        self.texts.remove(&step);
    }

    pub fn clear(&mut self) {
        self.texts.clear();
        self.order.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_step_is_removed_when_progress_is_full() {
        let step = |step| StepId {
            step,
            ..StepId::default()
        };
        let mut progress = Progress::default();
        for number in 0..=u32::try_from(PROGRESS_STEPS_MAX).expect("fits") {
            progress.set(step(number), "half".into());
        }
        assert_eq!(progress.get(step(0)), None);
        assert_eq!(progress.texts.len(), PROGRESS_STEPS_MAX);
        progress.set(step(1), "done".into());
        assert_eq!(progress.get(step(1)), Some(&"done".into()));
        progress.remove(step(1));
        assert_eq!(progress.get(step(1)), None);
    }

    #[test]
    fn callback_address_is_hidden() {
        let (mut progress, step) = (Progress::default(), StepId::default());
        progress.set(step, "sent /tmq_abc123 to Ada".into());
        assert_eq!(progress.get(step), Some(&"sent /*** to Ada".into()));
    }
}
