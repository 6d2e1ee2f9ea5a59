//! The keys of queues, and of the sessions that serve them.

use std::{
    borrow::Cow,
    sync::{Arc, LazyLock},
};

use tidemill_flow::{Builtin, python};
use tidemill_rows::table::QueueRow;
use tidemill_types::{FlowId, TenantId, environment};

/// Identifies a queue, or the sessions that serve the same queues.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::partition) struct Function {
    pub tenant: TenantId,
    pub component: Arc<str>,
    pub name: Name,
    /// Empty for `default`, for built-in components, and for agents.
    pub environment: Arc<str>,
}

/// Selects a part of a component's steps.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::partition) enum Name {
    /// The steps of a function. Sessions with an empty name serve all functions.
    Function(Arc<str>),
    /// The built-in steps of a flow that have no connection. They call different APIs.
    Flow(FlowId),
    /// The built-in steps of a connection, or its Python code.
    Connection(Arc<str>),
    /// Only for sessions: the steps of all connections of this agent.
    Agent(Arc<str>),
}

/// Returns true if the workers inside the nodes serve the component, and not those of its tenants.
pub(super) fn is_built_in(component: &str) -> bool {
    Builtin::from_component(component).is_some()
}

impl Function {
    /// Returns the key of a function in an environment.
    pub fn new(
        tenant: TenantId,
        component: Arc<str>,
        function: Arc<str>,
        environment: Arc<str>,
    ) -> Self {
        Self {
            tenant,
            component,
            name: Name::Function(function),
            environment,
        }
    }

    /// Returns the lowest key of a tenant.
    pub(super) fn first_of(tenant: TenantId) -> Self {
        Self::new(tenant, Arc::default(), Arc::default(), Arc::default())
    }

    /// Returns the queue of a connection's `http` steps.
    pub(super) fn of_http(tenant: TenantId, connection: &Arc<str>) -> Self {
        Self {
            component: Builtin::Http.component().into(),
            name: Name::Connection(Arc::clone(connection)),
            ..Self::first_of(tenant)
        }
    }

    /// Returns the queue that a pending step belongs to.
    pub(super) fn of(row: &QueueRow) -> Self {
        let (name, environment) = match (is_built_in(&row.component), row.connection.is_empty()) {
            (true, true) => (Name::Flow(row.flow), Arc::default()),
            (true, false) => (Name::Connection(row.connection.clone()), Arc::default()),
            (false, false) => (
                Name::Connection(row.connection.clone()),
                row.environment.clone(),
            ),
            (false, true) => (
                Name::Function(row.function.clone()),
                row.environment.clone(),
            ),
        };
        Self {
            tenant: row.tenant,
            component: row.component.clone(),
            name,
            environment,
        }
    }

    pub(super) fn is_built_in(&self) -> bool {
        is_built_in(&self.component)
    }

    /// Returns the name of the function whose steps the queue has.
    pub(super) fn function(&self) -> Arc<str> {
        match (&self.name, Builtin::from_component(&self.component)) {
            (Name::Function(function), _) => function.clone(),
            (_, Some(builtin)) => builtin.function().into(),
            (_, None) => python::FUNCTION.into(),
        }
    }

    /// Returns the key of workers that serve all functions of the same component.
    pub(super) fn whole_component(&self) -> Self {
        let tenant = if self.is_built_in() {
            TenantId::ALL
        } else {
            self.tenant
        };
        let (component, environment) = (self.component.clone(), self.environment.clone());
        Self::new(tenant, component, Arc::default(), environment)
    }

    /// Returns the key of workers that serve only the function of this queue.
    fn by_name(&self) -> Cow<'_, Self> {
        match self.name {
            Name::Connection(_) if !self.is_built_in() => Cow::Owned(Self {
                name: Name::Function(self.function()),
                ..self.clone()
            }),
            _ => Cow::Borrowed(self),
        }
    }

    /// Returns the keys of all workers that serve a function: by its name or with its whole component, and in its
    /// environment or in all. Later keys are only made if they are needed.
    pub(super) fn served_as(&self) -> impl Iterator<Item = Cow<'_, Self>> {
        static ALL: LazyLock<Arc<str>> = LazyLock::new(|| environment::ALL.into());
        let everywhere = |function: Self| {
            Cow::Owned(Self {
                environment: ALL.clone(),
                ..function
            })
        };
        (0..4).map(move |way| match way {
            0 => self.by_name(),
            1 => Cow::Owned(self.whole_component()),
            2 => everywhere(self.by_name().into_owned()),
            _ => everywhere(self.whole_component()),
        })
    }
}
