/*
 * Valkey 9 can delay a connection's replies until more bytes arrive. A connection that has received a reply, awaits
 * another and has nothing to send therefore sends an empty command, which has no reply.
 *
 * Send it only between commands, and never right after ASKING or CLIENT CACHING, which would apply to it.
 */
#pragma once

#define KW_RESP_WAKE "*0\r\n"
