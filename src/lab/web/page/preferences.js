// The few things that survive a reload. Browsers may forbid storage, and the page then works without it.

/** @param {string} name */
export function recall(name) {
  try {
    return localStorage.getItem(`starling.${name}`) ?? "";
  } catch {
    return "";
  }
}

/** @param {string} name @param {string} value */
export function remember(name, value) {
  try {
    localStorage.setItem(`starling.${name}`, value);
  } catch {
    // The value lasts until the next reload.
  }
}
