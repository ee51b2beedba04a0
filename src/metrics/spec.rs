//! Turns a row of the table in `table.rs` into a registered metric.

use prometheus::core::Collector;
use prometheus::{
    Counter, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry,
};

/// The definition of one metric.
pub(super) struct Spec {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) labels: &'static [&'static str],
    buckets: Buckets,
}

enum Buckets {
    /// The first bound, the factor between bounds, and the number of buckets.
    Exponential(f64, f64, usize),
    /// The upper bounds. Empty unless the metric is a histogram.
    Bounds(&'static [f64]),
}

/// A row without labels and buckets.
pub(super) const fn metric(name: &'static str, help: &'static str) -> Spec {
    Spec {
        name,
        help,
        labels: &[],
        buckets: Buckets::Bounds(&[]),
    }
}

impl Spec {
    /// Sets the label names, in the order in which `with_label_values` takes their values.
    pub(super) const fn by(mut self, labels: &'static [&'static str]) -> Spec {
        self.labels = labels;
        self
    }

    pub(super) const fn exponential(mut self, start: f64, factor: f64, count: usize) -> Spec {
        self.buckets = Buckets::Exponential(start, factor, count);
        self
    }

    pub(super) const fn bounds(mut self, bounds: &'static [f64]) -> Spec {
        self.buckets = Buckets::Bounds(bounds);
        self
    }

    fn opts(&self) -> Opts {
        Opts::new(self.name, self.help)
    }

    pub(super) fn upper_bounds(&self) -> Vec<f64> {
        match self.buckets {
            Buckets::Exponential(start, factor, count) => {
                prometheus::exponential_buckets(start, factor, count).expect("the bounds grow")
            }
            Buckets::Bounds(bounds) => bounds.to_vec(),
        }
    }

    fn histogram_opts(&self) -> HistogramOpts {
        HistogramOpts::from(self.opts()).buckets(self.upper_bounds())
    }
}

/// A metric type that the table may use.
pub(super) trait Metric: Collector + Clone + Sized + 'static {
    fn make(spec: &Spec) -> prometheus::Result<Self>;
}

impl Metric for Counter {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        Counter::with_opts(spec.opts())
    }
}

impl Metric for IntCounter {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        IntCounter::with_opts(spec.opts())
    }
}

impl Metric for Gauge {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        Gauge::with_opts(spec.opts())
    }
}

impl Metric for IntGauge {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        IntGauge::with_opts(spec.opts())
    }
}

impl Metric for Histogram {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        Histogram::with_opts(spec.histogram_opts())
    }
}

impl Metric for IntCounterVec {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        IntCounterVec::new(spec.opts(), spec.labels)
    }
}

impl Metric for IntGaugeVec {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        IntGaugeVec::new(spec.opts(), spec.labels)
    }
}

impl Metric for HistogramVec {
    fn make(spec: &Spec) -> prometheus::Result<Self> {
        HistogramVec::new(spec.histogram_opts(), spec.labels)
    }
}

/// Creates and registers a metric. Panics on an invalid row, but a test checks every row.
pub(super) fn register<M: Metric>(registry: &Registry, spec: &Spec) -> M {
    let metric = M::make(spec).expect("the table's names and labels are valid");
    registry
        .register(Box::new(metric.clone()))
        .expect("the table's names are unique");
    metric
}

/// Defines a static for each metric. Also defines `register_all`, so that a scrape shows unused
/// metrics as zero.
macro_rules! metrics {
    ($($name:ident: $kind:ty = $spec:expr;)*) => {
        $(
            #[doc = concat!("`", stringify!($kind), "`. The help text in the table describes it.")]
            pub(crate) static $name: LazyLock<$kind> = LazyLock::new(|| register(&REGISTRY, &$spec));
        )*

        pub(super) fn register_all() {
            $(LazyLock::force(&$name);)*
        }

        /// For each metric: the name of its static, its type and its definition.
        pub(super) const TABLE: &[(&str, &str, Spec)] =
            &[$((stringify!($name), stringify!($kind), $spec)),*];
    };
}
pub(super) use metrics;
