//! The macros that declare a table of the configuration file.

use std::time::Duration;

/// Declares a table's struct, in which every setting is optional.
macro_rules! settings_table {
    ($(#[$meta:meta])* $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($(#[$field_meta])* pub $field: Option<$type>),+
        }

        impl $name {
            pub(super) fn or(self, other: $name) -> $name {
                $name { $($field: self.$field.or(other.$field)),+ }
            }
        }
    };
}

/// Declares a table of numbers. Each line gives a setting, the field of the target struct that it overrides,
/// and when a change [takes effect](TakesEffect).
macro_rules! tuning_table {
    ($table:literal: $name:ident => $target:ident {
        $($(#[$meta:meta])* $setting:ident: $type:ty => $field:ident ($when:ident),)+
    }) => {
        settings_table! {
            #[doc = concat!("The table `[", $table, "]`; see [`", stringify!($target), "`].")]
            $name { $($(#[$meta])* $setting: $type,)+ }
        }

        impl $name {
            fn with_defaults(&self) -> $target {
                use $crate::config::table_macros::Field;
                let mut target = $target::default();
                $(if let Some(value) = self.$setting {
                    target.$field = Field::from_setting(value);
                })+
                target
            }

            /// The name, value and time of effect of each setting.
            pub(super) fn describe(target: &$target) -> Vec<$crate::config::table_macros::Described> {
                use $crate::config::table_macros::{Field, TakesEffect};
                let name = |setting| format!("{}.{setting}", $table);
                vec![$((name(stringify!($setting)), Field::<$type>::as_setting(&target.$field), TakesEffect::$when),)+]
            }
        }
    };
}

pub(super) use {settings_table, tuning_table};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TakesEffect {
    /// When the running node reloads its configuration.
    Live,
    AtStart,
}

pub(super) type Described = (String, String, TakesEffect);

/// A field that a setting of type `S` overrides.
pub(super) trait Field<S> {
    fn from_setting(value: S) -> Self;
    fn as_setting(&self) -> String;
}

/// Operators write the largest integer for "unlimited". It is lowered to a ceiling that means the same, but leaves
/// room for arithmetic.
macro_rules! number_field {
    ($($type:ty: $ceiling:expr),+) => {$(
        impl Field<$type> for $type {
            fn from_setting(value: $type) -> $type {
                value.min($ceiling)
            }

            fn as_setting(&self) -> String {
                self.to_string()
            }
        }
    )+};
}

number_field!(u64: 1 << 50, usize: 1 << 28, u32: 1 << 28);

const DURATION_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Durations are configured in milliseconds.
impl Field<u64> for Duration {
    fn from_setting(value: u64) -> Duration {
        Duration::from_millis(value).min(DURATION_MAX)
    }

    fn as_setting(&self) -> String {
        self.as_millis().to_string()
    }
}
