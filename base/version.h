/* The version of this build, which cmake/version.cmake derives from the commit. */
#pragma once

extern const char kw_version[];

/*
 * Counts the releases whose proxies need more from the module and the metadata nodes than the release before. Those
 * are upgraded first, and a proxy refuses one that has a lower number, or none.
 */
#define KW_INTERFACE 1
