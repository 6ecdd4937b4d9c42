// The ESLint rules for new files. Paths are relative to the root of the repository.
"use strict";

const js = require("@eslint/js");
const globals = require("globals");

const STATUS_PAGE = "base/status/page/**";

module.exports = [
  // A program may lack an extension, and ESLint skips a file unless a pattern other than "**/*" matches it.
  { files: ["**/?*"], rules: js.configs.recommended.rules },
  { ignores: [STATUS_PAGE], languageOptions: { sourceType: "commonjs", globals: globals.node } },
  { files: ["**/*.mjs"], languageOptions: { sourceType: "module" } },
  { files: [STATUS_PAGE], languageOptions: { sourceType: "module", globals: globals.browser } },
];
