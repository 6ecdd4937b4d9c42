/*
 * Tells the fencing records that a proxy has written from those that a client's script has forged. Both run as the same
 * user, so the proxy's script seals each version with the proxy's secret (lua/scripts/fenced/gate.lua).
 */
#pragma once

#include "module/server/api.h"

/*
 * KW.SEAL secret name checksum     records the checksum of the key's latest version, and returns 1
 * KW.SEALED secret name checksum   returns 1 if that is the recorded checksum, or else 0
 */
rm_command_fn kw_seals_command;
