//! The `planted!` macro, which marks where a deliberate bug can be switched on to test the simulator.

/// Declares a planted bug. **Skip these lines when reading the code:** without the `planted-bugs` feature,
/// which only tests enable, they expand to nothing.
///
/// With the feature, the right-hand side runs if one of the named variants of `Planted` is active in this
/// thread and the optional guard holds. It is either an expression, or a `let` that overrides a variable:
///
/// ```text
/// planted!(FencedLivesOn => return);
/// planted!(GcWithoutAll => let needed = needed / 2 + 1);
/// planted!(LateMeetsRecreated if stored.is_some() => return false);
/// ```
#[cfg(not(feature = "planted-bugs"))]
#[macro_export]
macro_rules! planted {
    ($($ignored:tt)*) => {};
}

/// Declares a planted bug. See the definition above for the syntax.
#[cfg(feature = "planted-bugs")]
#[macro_export]
macro_rules! planted {
    (@is $($bug:ident)|+) => {
        $($crate::planted::is($crate::planted::Planted::$bug))||+
    };
    ($($bug:ident)|+ $(if $guard:expr)? => let $name:tt = $wrong:expr) => {
        let $name = if $crate::planted!(@is $($bug)|+) $(&& $guard)? { $wrong } else { $name };
    };
    ($($bug:ident)|+ $(if $guard:expr)? => $wrong:expr) => {
        if $crate::planted!(@is $($bug)|+) $(&& $guard)? {
            $wrong;
        }
    };
}
