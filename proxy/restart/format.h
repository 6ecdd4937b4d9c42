/*
 * The handover format: the messages between the old and the new process of a hot restart (base/net/channel.h). See
 * docs/internals/clients.md. A message marked * carries a descriptor.
 *
 * The main threads share the control channel:
 *
 *   new: HELLO pid version        old: FORMAT number
 *                                 old: LISTENER* (any number)
 *                                 old: PREDECESSOR stable-id clients served-slots protected-mode
 *                                 old: SETTING name value [value-in-file] (any number), START
 *                                      Version 0.2 sends PREDECESSOR after the settings, and omits its last word.
 *   new: WAITING reason (any number), then READY workers
 *                                 old: USERS configured current, SCRIPT text, ACCEPT next-client-id, LANE*
 *                                 old: PENDING* port-kind, SENTINEL* field value ... (any number of each)
 *                                 old: COMMIT
 *   new: COMMITTED
 *
 * A transfer channel, which LANE passes, connects a worker of the old process with one of the new process:
 *
 *   old: CLIENT* field value ...  new: ACK, before it uses the socket
 *   old: CUT id, SUBSCRIBER field value ... (for each), PUBLISH, ATTACH* (like CLIENT, for each), UNCUT
 *   old: END
 *
 * A receiver ignores messages and fields that it does not know. Raise KW_RESTART_FORMAT for any change that an older
 * version must not ignore, including a new field that affects replies. Keep accepting the previous number, so that
 * upgrades work. HELLO and FORMAT must never change.
 */
#pragma once

enum { KW_RESTART_FORMAT = 1, KW_RESTART_FORMAT_OLDEST = 1 };

/* The new process finds this variable in its environment, and these descriptors open. */
#define KW_RESTART_VARIABLE "KW_HOT_RESTART"
enum {
    KW_RESTART_CONTROL_FD = 3,
    KW_RESTART_STDERR_FD = 4, /* until READY, descriptor 2 is a file from which the old process reads errors */
};
