//! A small metrics registry with atomic values and text output for Prometheus.
//!
//! This is our own code instead of `prometheus-client` 0.26, which has no limit on the number of series, cannot count the
//! same value many times at once, and needs an allocated set of labels for each lookup. All names and help texts are in
//! one place (`metrics.rs`).

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Maximum number of label combinations of one metric. All further combinations share the label value `(others)`.
const SERIES_MAX: usize = 4_096;

/// A metric that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `n` to the counter.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A metric that can go up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Relaxed);
    }

    /// Adds a number, which may be negative.
    pub fn add(&self, value: f64) {
        self.0.update(Relaxed, Relaxed, |bits| {
            (f64::from_bits(bits) + value).to_bits()
        });
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }
}

/// A gauge with the seconds since a moment. It grows by itself, so it is right even if its owner waits for something.
#[derive(Debug, Default)]
pub struct Age(Mutex<Option<(Instant, Duration)>>);

impl Age {
    /// Sets how much time has passed by now. `None` sets the gauge to 0, and it does not grow.
    pub fn set(&self, passed: Option<Duration>) {
        let passed = passed.map(|passed| (Instant::now(), passed));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = passed;
    }

    /// Returns the seconds since the moment, or 0 if there is none.
    #[must_use]
    pub fn get(&self) -> f64 {
        let set = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        set.map_or(0.0, |(at, passed)| (passed + at.elapsed()).as_secs_f64())
    }
}

/// A metric that counts values by their size.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [f64],
    /// One bucket for each upper bound, and one for all larger values.
    buckets: Box<[AtomicU64]>,
    /// Sum of all values, stored as the bits of an `f64`.
    sum: AtomicU64,
}

impl Histogram {
    fn new(bounds: &'static [f64]) -> Self {
        Self {
            bounds,
            buckets: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
        }
    }

    /// Counts one value.
    pub fn observe(&self, value: f64) {
        self.observe_many(value, 1);
    }

    /// Counts the same value `times` times.
    #[allow(clippy::cast_precision_loss)] // counts are far below 2^53
    pub fn observe_many(&self, value: f64, times: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.buckets[bucket].fetch_add(times, Relaxed);
        self.sum.update(Relaxed, Relaxed, |bits| {
            (f64::from_bits(bits) + value * times as f64).to_bits()
        });
    }

    /// Replaces all counts by those of another module, which has the same bounds. `counts` has the number of values for
    /// each bucket.
    pub fn mirror(&self, counts: &[u64], sum: f64) {
        for (bucket, count) in self.buckets.iter().zip(counts) {
            bucket.store(*count, Relaxed);
        }
        self.sum.store(sum.to_bits(), Relaxed);
    }

    /// Returns the number of counted values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed)).sum()
    }
}

/// A metric with labels. Each combination of label values has a series of its own.
#[derive(Debug)]
pub struct Family<M> {
    series: RwLock<BTreeMap<Vec<String>, Arc<M>>>,
    labels: usize,
    make: fn(&'static [f64]) -> M,
    bounds: &'static [f64],
}

impl<M> Family<M> {
    /// Returns the series with these label values, in the order of the labels. Code that runs often should keep the
    /// result.
    ///
    /// # Panics
    /// The number of values differs from the number of labels.
    #[must_use]
    pub fn with(&self, values: &[&str]) -> Arc<M> {
        assert_eq!(values.len(), self.labels, "a value for each label");
        {
            let series = self.series.read().unwrap_or_else(PoisonError::into_inner);
            // There are only a few series. Searching through them is faster than allocating a key for a lookup.
            if let Some((_, found)) = series
                .iter()
                .find(|(key, _)| key.iter().map(String::as_str).eq(values.iter().copied()))
            {
                return Arc::clone(found);
            }
        }
        let mut series = self.series.write().unwrap_or_else(PoisonError::into_inner);
        let key = if series.len() < SERIES_MAX {
            values.iter().map(ToString::to_string).collect()
        } else {
            vec!["(others)".to_owned(); self.labels]
        };
        let made = series
            .entry(key)
            .or_insert_with(|| Arc::new((self.make)(self.bounds)));
        Arc::clone(made)
    }
}

impl Family<Gauge> {
    /// Replaces all series by these: the values of their labels, and the value of the metric.
    pub fn replace(&self, values: impl IntoIterator<Item = (Vec<String>, f64)>) {
        let gauge = |value| {
            let gauge = (self.make)(self.bounds);
            gauge.set(value);
            Arc::new(gauge)
        };
        let values = values.into_iter().take(SERIES_MAX);
        let replaced = values.map(|(labels, value)| (labels, gauge(value)));
        let mut series = self.series.write().unwrap_or_else(PoisonError::into_inner);
        *series = replaced.collect();
    }
}

trait Render: Send + Sync {
    fn render(&self, name: &str, labels: &[&'static str], out: &mut String);
}

fn write_labels(labels: &[&'static str], values: &[String], extra: Option<&str>, out: &mut String) {
    let mut pairs: Vec<String> = labels
        .iter()
        .zip(values)
        .map(|(label, value)| {
            let value = value
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            format!("{label}=\"{value}\"")
        })
        .collect();
    pairs.extend(extra.map(|le| format!("le=\"{le}\"")));
    if !pairs.is_empty() {
        let _ = write!(out, "{{{}}}", pairs.join(","));
    }
}

/// Writes one series in the text format of Prometheus.
trait Series: Send + Sync {
    fn write(&self, name: &str, labels: &[&'static str], values: &[String], out: &mut String);
}

impl Series for Counter {
    fn write(&self, name: &str, labels: &[&'static str], values: &[String], out: &mut String) {
        out.push_str(name);
        write_labels(labels, values, None, out);
        let _ = writeln!(out, " {}", self.get());
    }
}

impl Series for Gauge {
    fn write(&self, name: &str, labels: &[&'static str], values: &[String], out: &mut String) {
        out.push_str(name);
        write_labels(labels, values, None, out);
        let _ = writeln!(out, " {}", self.get());
    }
}

impl Series for Age {
    fn write(&self, name: &str, labels: &[&'static str], values: &[String], out: &mut String) {
        out.push_str(name);
        write_labels(labels, values, None, out);
        let _ = writeln!(out, " {}", self.get());
    }
}

impl Series for Histogram {
    fn write(&self, name: &str, labels: &[&'static str], values: &[String], out: &mut String) {
        let mut below = 0;
        for (at, bucket) in self.buckets.iter().enumerate() {
            below += bucket.load(Relaxed);
            let bound = self.bounds.get(at).map_or("+Inf".into(), f64::to_string);
            let _ = write!(out, "{name}_bucket");
            write_labels(labels, values, Some(&bound), out);
            let _ = writeln!(out, " {below}");
        }
        let _ = write!(out, "{name}_sum");
        write_labels(labels, values, None, out);
        let _ = writeln!(out, " {}", f64::from_bits(self.sum.load(Relaxed)));
        let _ = write!(out, "{name}_count");
        write_labels(labels, values, None, out);
        let _ = writeln!(out, " {below}");
    }
}

impl<M: Series> Render for Family<M> {
    fn render(&self, name: &str, labels: &[&'static str], out: &mut String) {
        let series = self.series.read().unwrap_or_else(PoisonError::into_inner);
        for (values, metric) in &*series {
            metric.write(name, labels, values, out);
        }
    }
}

struct Single<M>(Arc<M>);

impl<M: Series> Render for Single<M> {
    fn render(&self, name: &str, _: &[&'static str], out: &mut String) {
        self.0.write(name, &[], &[], out);
    }
}

struct Declared {
    name: &'static str,
    help: &'static str,
    kind: &'static str,
    labels: &'static [&'static str],
    metric: Box<dyn Render>,
}

/// All metrics, in the order of their declaration.
#[derive(Default)]
pub struct Registry {
    declared: Vec<Declared>,
}

impl Registry {
    fn declare(
        &mut self,
        (name, help): (&'static str, &'static str),
        kind: &'static str,
        labels: &'static [&'static str],
        metric: impl Render + 'static,
    ) {
        assert!(
            self.declared.iter().all(|other| other.name != name),
            "metric {name} is declared twice"
        );
        self.declared.push(Declared {
            name,
            help,
            kind,
            labels,
            metric: Box::new(metric),
        });
    }

    /// Declares a counter without labels.
    pub fn counter(&mut self, name: &'static str, help: &'static str) -> Arc<Counter> {
        let counter = Arc::new(Counter::default());
        self.declare((name, help), "counter", &[], Single(Arc::clone(&counter)));
        counter
    }

    /// Declares a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &'static str) -> Arc<Gauge> {
        let gauge = Arc::new(Gauge::default());
        self.declare((name, help), "gauge", &[], Single(Arc::clone(&gauge)));
        gauge
    }

    /// Declares a histogram without labels. `bounds` are the upper bounds of its buckets, in ascending order.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        bounds: &'static [f64],
    ) -> Arc<Histogram> {
        let histogram = Arc::new(Histogram::new(bounds));
        self.declare(
            (name, help),
            "histogram",
            &[],
            Single(Arc::clone(&histogram)),
        );
        histogram
    }

    /// Declares a counter with labels.
    pub fn counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
    ) -> Arc<Family<Counter>> {
        let family = family(labels, |_| Counter::default(), &[]);
        self.declare((name, help), "counter", labels, Arc::clone(&family));
        family
    }

    /// Declares a gauge with labels.
    pub fn gauges(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
    ) -> Arc<Family<Gauge>> {
        let family = family(labels, |_| Gauge::default(), &[]);
        self.declare((name, help), "gauge", labels, Arc::clone(&family));
        family
    }

    /// Declares a gauge with labels that shows the time since a moment.
    pub fn ages(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
    ) -> Arc<Family<Age>> {
        let family = family(labels, |_| Age::default(), &[]);
        self.declare((name, help), "gauge", labels, Arc::clone(&family));
        family
    }

    /// Declares a histogram with labels. `bounds` are the upper bounds of its buckets, in ascending order.
    pub fn histograms(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
        bounds: &'static [f64],
    ) -> Arc<Family<Histogram>> {
        let family = family(labels, Histogram::new, bounds);
        self.declare((name, help), "histogram", labels, Arc::clone(&family));
        family
    }

    /// Returns all metrics in the text format of Prometheus.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = String::new();
        for declared in &self.declared {
            let Declared {
                name,
                help,
                kind,
                labels,
                metric,
            } = declared;
            let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
            metric.render(name, labels, &mut out);
        }
        out
    }
}

fn family<M>(
    labels: &'static [&'static str],
    make: fn(&'static [f64]) -> M,
    bounds: &'static [f64],
) -> Arc<Family<M>> {
    Arc::new(Family {
        series: RwLock::new(BTreeMap::new()),
        labels: labels.len(),
        make,
        bounds,
    })
}

impl<M: Series> Render for Arc<Family<M>> {
    fn render(&self, name: &str, labels: &[&'static str], out: &mut String) {
        self.as_ref().render(name, labels, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_renders_the_text_format_of_prometheus() {
        let mut registry = Registry::default();
        let counter = registry.counter("a_total", "Help a.");
        let family = registry.counters("b_total", "Help b.", &["rpc", "class"]);
        let histogram = registry.histogram("c_seconds", "Help c.", &[0.5, 1.0]);
        counter.add(3);
        family.with(&["Get \"x\"", "ok"]).add(1);
        family.with(&["Get \"x\"", "ok"]).add(1);
        for value in [0.5, 0.75, 9.0] {
            histogram.observe(value);
        }
        assert_eq!(
            registry.render(),
            "# HELP a_total Help a.\n# TYPE a_total counter\na_total 3\n\
             # HELP b_total Help b.\n# TYPE b_total counter\n\
             b_total{rpc=\"Get \\\"x\\\"\",class=\"ok\"} 2\n\
             # HELP c_seconds Help c.\n# TYPE c_seconds histogram\n\
             c_seconds_bucket{le=\"0.5\"} 1\nc_seconds_bucket{le=\"1\"} 2\n\
             c_seconds_bucket{le=\"+Inf\"} 3\nc_seconds_sum 10.25\nc_seconds_count 3\n"
        );
    }

    #[test]
    fn age_grows_until_it_is_reset() {
        let age = Age::default();
        assert_eq!(age.get(), 0.0);
        age.set(Some(Duration::from_secs(5)));
        let first = age.get();
        assert!(first >= 5.0 && age.get() >= first, "{first}");
        age.set(None);
        assert_eq!(age.get(), 0.0);
    }

    #[test]
    fn label_combinations_are_limited() {
        let mut registry = Registry::default();
        let family = registry.counters("a_total", "Help.", &["x"]);
        for n in 0..SERIES_MAX + 10 {
            family.with(&[&n.to_string()]).add(1);
        }
        assert_eq!(family.with(&["(others)"]).get(), 10);
    }
}
