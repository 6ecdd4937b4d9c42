/* Guards against settings that lose data when the server starts. */
#pragma once

void kw_startup_check_init(void);
/* Lets a disabled default user replay the append-only file. Call it once the server has loaded its users. */
void kw_startup_check_allow_replay(void);
/* Returns true if a restart would undo a change of 'appendonly'. Reads the configuration file while that is so. */
bool kw_startup_check_aof_is_unsaved(void);
