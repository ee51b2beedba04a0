//! The names of the fields that all of Kubernetes' objects share. The schemas of the other fields
//! would take megabytes, and differ between releases.

/// How to show a field.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// Decide by the bytes.
    Unknown,
    Text,
    Message(Schema),
    /// A `meta.v1.Time`: seconds since 1970 in field 1.
    Time,
    /// One entry of a map: the key in field 1, and the value in field 2.
    MapEntry,
}

/// The known fields of a message: number, name and shape.
pub(super) type Schema = &'static [(u32, &'static str, Shape)];

/// `runtime.Unknown` has these fields in its field 1, and the object in its field 2.
pub(super) const TYPE: Schema = &[(1, "apiVersion", Shape::Text), (2, "kind", Shape::Text)];

pub(super) const OBJECT: Schema = &[(1, "metadata", Shape::Message(METADATA))];

/// This field is long and seldom of interest, so it is shown last.
pub(super) const MANAGED_FIELDS: &str = "managedFields";

const METADATA: Schema = &[
    (1, "name", Shape::Text),
    (2, "generateName", Shape::Text),
    (3, "namespace", Shape::Text),
    (4, "selfLink", Shape::Text),
    (5, "uid", Shape::Text),
    (6, "resourceVersion", Shape::Text),
    (7, "generation", Shape::Unknown),
    (8, "creationTimestamp", Shape::Time),
    (9, "deletionTimestamp", Shape::Time),
    (10, "deletionGracePeriodSeconds", Shape::Unknown),
    (11, "labels", Shape::MapEntry),
    (12, "annotations", Shape::MapEntry),
    (13, "ownerReferences", Shape::Message(OWNER)),
    (14, "finalizers", Shape::Text),
    (17, MANAGED_FIELDS, Shape::Message(MANAGER)),
];

const OWNER: Schema = &[
    (1, "kind", Shape::Text),
    (3, "name", Shape::Text),
    (4, "uid", Shape::Text),
    (5, "apiVersion", Shape::Text),
    (6, "controller", Shape::Unknown),
    (7, "blockOwnerDeletion", Shape::Unknown),
];

const MANAGER: Schema = &[
    (1, "manager", Shape::Text),
    (2, "operation", Shape::Text),
    (3, "apiVersion", Shape::Text),
    (4, "time", Shape::Time),
    (6, "fieldsType", Shape::Text),
    (7, "fieldsV1", Shape::Message(&[(1, "raw", Shape::Text)])),
    (8, "subresource", Shape::Text),
];
