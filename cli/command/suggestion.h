/* Tells users of redis-cli how to do the same thing with Keyway. Main thread. */
#pragma once

/* Returns advice for an option of redis-cli or a Redis command, in any case and with or without dashes, or NULL. */
const char *kw_cli_suggestion_find(const char *word);
