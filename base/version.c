/*
 * The only file that a new commit recompiles. The programs link a copy that has their version. Tests get the copy in
 * the library, which never changes, so that they need not be linked again.
 */
#include "base/version.h"

#ifndef KW_BUILD_VERSION
#define KW_BUILD_VERSION "0.0.0"
#endif

const char kw_version[] = KW_BUILD_VERSION;
