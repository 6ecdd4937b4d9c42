/* The version of this build, which cmake/version.cmake derives from the commit. */
#pragma once

extern const char kw_version[];
