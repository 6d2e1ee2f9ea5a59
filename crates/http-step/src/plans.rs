//! Evaluates the fields of `http` nodes. Keeps the compiled ones that were used last.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tidemill_flow::{Budget, HttpPlan, parsed_json_bytes, with_budget};
use tidemill_rows::table::ErrorRow;
use tidemill_shares::Shares;
use tidemill_types::{
    limits::{HTTP_PLAN_BYTES_MAX, HTTP_PLANS_KEPT_MAX, PLANS_CACHED_BYTES_MAX},
    sharing::Tier,
};
use tokio::time::Instant;

/// Messages up to this size are evaluated at once. Moving the work to another thread would take longer than most
/// expressions.
const SMALL_BYTES: usize = 64 * 1024;
/// A node whose last evaluation took longer than this uses another thread the next time.
const LONG: Duration = Duration::from_millis(1);

/// The compiled fields of one or more nodes with the same content.
pub(super) struct Compiled {
    pub plan: HttpPlan,
    /// Approximate memory of the plan.
    pub bytes: usize,
    /// One for each [`Purpose`], because a quick request says nothing about the expressions for its answer.
    takes_long: [AtomicBool; 2],
}

impl Compiled {
    const fn takes_long(&self, purpose: Purpose) -> &AtomicBool {
        &self.takes_long[purpose as usize]
    }

    /// Runs `work`, and remembers whether it took long. A busy machine can interrupt any thread, so one long evaluation
    /// must not count forever.
    fn measured<T>(&self, purpose: Purpose, work: impl FnOnce(&HttpPlan) -> T) -> T {
        let begun = Instant::now();
        let result = work(&self.plan);
        self.takes_long(purpose)
            .store(begun.elapsed() > LONG, Relaxed);
        result
    }
}

/// Whether an expression creates a request or reads its answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Request,
    Answer,
}

/// The compiled fields of all nodes.
pub(super) struct Plans {
    kept: Mutex<HashMap<Bytes, Arc<Compiled>>>,
    /// Threads for expensive expressions, which must not slow down everything else.
    requests: Shares<Tier>,
    /// Others for the answers of APIs. An answer never waits for requests that nobody has sent yet.
    answers: Shares<Tier>,
}

impl Plans {
    pub fn new() -> Self {
        Self {
            kept: Mutex::default(),
            requests: Shares::of_processors(),
            answers: Shares::of_processors(),
        }
    }

    /// Returns the compiled form of a node's `fields`.
    pub async fn compiled(&self, tier: Tier, fields: &Bytes) -> Result<Arc<Compiled>, ErrorRow> {
        let lock = || self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = lock().get(fields) {
            return Ok(Arc::clone(known));
        }
        let text = fields.clone();
        let compile = move || {
            let (plan, expression_bytes) =
                with_budget(Budget::UNLIMITED, || HttpPlan::compile(&text));
            (plan, expression_bytes + parsed_json_bytes(&text))
        };
        let (plan, bytes) = self.on_thread((tier, Purpose::Request), compile).await;
        let is_kept = fields.len() <= HTTP_PLAN_BYTES_MAX;
        let compiled = Arc::new(Compiled {
            plan: plan?,
            bytes,
            // A plan that is not kept would forget that it is slow.
            takes_long: [!is_kept; 2].map(AtomicBool::new),
        });
        if is_kept {
            let mut kept = lock();
            let kept_bytes: usize = kept.values().map(|one| one.bytes).sum();
            if kept.len() >= HTTP_PLANS_KEPT_MAX || kept_bytes > PLANS_CACHED_BYTES_MAX {
                kept.clear();
            }
            // A copy, because the fields are a part of a larger message that would stay in memory.
            kept.insert(Bytes::copy_from_slice(fields), Arc::clone(&compiled));
        }
        Ok(compiled)
    }

    /// Runs `work` with the compiled fields of a tenant's node. `bytes` is the size of the messages that it reads.
    pub async fn evaluate<T: Send + 'static>(
        &self,
        (tier, purpose): (Tier, Purpose),
        compiled: &Arc<Compiled>,
        bytes: usize,
        work: impl FnOnce(&HttpPlan) -> Result<T, ErrorRow> + Send + 'static,
    ) -> Result<T, ErrorRow> {
        if bytes <= SMALL_BYTES && !compiled.takes_long(purpose).load(Relaxed) {
            return compiled.measured(purpose, work);
        }
        let compiled = Arc::clone(compiled);
        self.on_thread((tier, purpose), move || compiled.measured(purpose, work))
            .await
    }

    /// Runs `work` on one of the threads that tenants share.
    pub async fn on_thread<T: Send + 'static>(
        &self,
        (tier, purpose): (Tier, Purpose),
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let threads = match purpose {
            Purpose::Request => &self.requests,
            Purpose::Answer => &self.answers,
        };
        match threads.on_thread(tier, work).await {
            Ok(result) => result,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use futures::future::join_all;
    use tidemill_types::TenantId;
    use tokio::time::timeout;

    use super::*;

    const OWN: (Tier, Purpose) = (Tier::production(TenantId(1)), Purpose::Request);

    fn fields(number: usize) -> Bytes {
        Bytes::from(format!(r#"{{"url": "https://example.com/{number}"}}"#))
    }

    #[tokio::test]
    async fn number_of_kept_plans_is_limited() {
        let plans = Plans::new();
        let compile = async |number| {
            plans
                .compiled(OWN.0, &fields(number))
                .await
                .expect("valid fields")
        };
        let first = compile(0).await;
        assert!(Arc::ptr_eq(&first, &compile(0).await));
        for number in 1..=HTTP_PLANS_KEPT_MAX {
            compile(number).await;
        }
        let kept = plans.kept.lock().expect("not poisoned").len();
        assert!(kept <= HTTP_PLANS_KEPT_MAX);
        assert!(!Arc::ptr_eq(&first, &compile(0).await));
    }

    #[tokio::test]
    async fn kept_plans_count_with_their_constants() {
        const OBJECTS: usize = 8_000;
        const MOST: usize = PLANS_CACHED_BYTES_MAX / (400 * OBJECTS) + 1;
        let plans = Plans::new();
        let body = vec![r#"{"a":0}"#; OBJECTS].join(",");
        for number in 0..=MOST {
            let url = format!("https://example.com/{number}");
            let fields = format!(r#"{{"method":"POST","url":"{url}","body":[{body}]}}"#);
            assert!(plans.compiled(OWN.0, &Bytes::from(fields)).await.is_ok());
        }
        let kept = plans.kept.lock().expect("not poisoned").len();
        assert!((1..=MOST).contains(&kept), "{kept}");
    }

    #[tokio::test]
    async fn large_plans_are_not_kept() {
        let plans = Plans::new();
        let spaces = " ".repeat(HTTP_PLAN_BYTES_MAX);
        let large = Bytes::from([&fields(0)[..], spaces.as_bytes()].concat());
        let compiled = plans.compiled(OWN.0, &large).await.expect("valid fields");
        assert!(compiled.takes_long(Purpose::Answer).load(Relaxed));
        assert!(plans.kept.lock().expect("not poisoned").is_empty());
    }

    #[tokio::test]
    async fn expressions_use_another_thread_while_they_are_slow() {
        let plans = Plans::new();
        let compiled = plans
            .compiled(OWN.0, &fields(0))
            .await
            .expect("valid fields");
        let thread = || std::thread::current().id();
        let own = thread();
        let evaluate = async |bytes| {
            let work = move |_: &HttpPlan| Ok(thread());
            plans.evaluate(OWN, &compiled, bytes, work).await
        };
        assert_eq!(evaluate(SMALL_BYTES).await, Ok(own));
        assert_ne!(evaluate(SMALL_BYTES + 1).await, Ok(own));
        compiled.takes_long(OWN.1).store(true, Relaxed);
        assert_ne!(evaluate(1).await, Ok(own));
        let slow = |_: &HttpPlan| {
            let begun = Instant::now();
            while begun.elapsed() <= LONG {}
            Ok(())
        };
        compiled.takes_long(OWN.1).store(false, Relaxed);
        assert_eq!(plans.evaluate(OWN, &compiled, 1, slow).await, Ok(()));
        assert!(compiled.takes_long(OWN.1).load(Relaxed));
    }

    #[tokio::test]
    async fn quick_request_does_not_hide_a_slow_answer() {
        let plans = Plans::new();
        let compiled = plans
            .compiled(OWN.0, &fields(0))
            .await
            .expect("valid fields");
        let slow = |_: &HttpPlan| {
            let begun = Instant::now();
            while begun.elapsed() <= LONG {}
            Ok(std::thread::current().id())
        };
        let (answer, own) = ((OWN.0, Purpose::Answer), std::thread::current().id());
        assert_eq!(plans.evaluate(answer, &compiled, 1, slow).await, Ok(own));
        assert_eq!(plans.evaluate(OWN, &compiled, 1, |_| Ok(())).await, Ok(()));
        assert_ne!(plans.evaluate(answer, &compiled, 1, slow).await, Ok(own));
    }

    #[tokio::test]
    async fn slow_expressions_delay_no_other_tenant_and_no_answer() {
        let plans = Plans::new();
        let compiled = plans
            .compiled(OWN.0, &fields(0))
            .await
            .expect("valid fields");
        let large = SMALL_BYTES + 1;
        // These end when their senders are dropped.
        let (ends, slow): (Vec<_>, Vec<_>) = (0..500)
            .map(|_| {
                let (end, ended) = sync_channel::<()>(0);
                let work = move |_: &HttpPlan| Ok(ended.recv().is_err());
                (end, plans.evaluate(OWN, &compiled, large, work))
            })
            .unzip();
        let mut slow = join_all(slow);
        assert!(futures::poll!(&mut slow).is_pending());
        for other in [
            (Tier::production(TenantId(2)), Purpose::Request),
            (Tier::production(TenantId(2)), Purpose::Answer),
            (Tier::production(TenantId(1)), Purpose::Answer),
        ] {
            let work = plans.evaluate(other, &compiled, large, |_| Ok(()));
            let ended = timeout(Duration::from_secs(20), work).await;
            assert_eq!(ended, Ok(Ok(())), "{other:?}");
        }
        drop(ends);
        assert!(slow.await.into_iter().all(|ended| ended == Ok(true)));
    }
}
