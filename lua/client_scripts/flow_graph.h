/*
 * The flow of tables and functions through a function library, for library_state.h. flow_graph.c parses the library
 * into constraints, and flow_solver.c finds the objects that each expression can be (Andersen's points-to analysis).
 *
 * What matters is whether a variable or a table outlasts a call. Each function is therefore parsed into two bodies: one
 * for when it runs during the load, whose variables and tables are lasting, and one for when it runs during a call. A
 * lazy initialization, such as `if not t then t = build() end`, is a body of its own, and counts as part of the load.
 *
 * Items refer to each other by index, and index 0 means none. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

enum {
    KW_FLOW_RESULTS = 3, /* the last result of a function stands for all further ones */
    /* Fields are numbered. Those with a name follow these. */
    KW_FLOW_ANY_FIELD = 0,
    KW_FLOW_ITEM_FIELD,      /* any number */
    KW_FLOW_PROTOTYPE_FIELD, /* the __index of a table's metatable */
};

/* A growing set of indexes. */
struct kw_flow_set {
    unsigned *items; /* owned */
    unsigned count;
};

/* The values that can mean that a variable is not in use. */
enum kw_flow_literal { KW_FLOW_NO_LITERAL, KW_FLOW_NIL, KW_FLOW_FALSE, KW_FLOW_ZERO };

struct kw_flow_variable {
    struct kw_arg name;
    unsigned node, body;
    enum kw_flow_literal initial; /* of its declaration, unless its own body assigns it again */
};

/* An expression with several values has a node for each result, in a row. */
struct kw_flow_value {
    unsigned node;
    bool expands;
    enum kw_flow_literal literal;
};

struct kw_flow_body {
    bool is_load, is_lazy;
    unsigned first_parameter, parameter_count; /* variables */
    unsigned varargs, results;                 /* nodes */
    unsigned certain;                          /* the last event that precedes every return */
    /* For a lazy initialization: what must be assigned to end it, where it starts in the text, and its tokens' hash. */
    unsigned guard_variable, guard_field;
    size_t offset;
    uint64_t hash;
};

struct kw_flow_object {
    unsigned built_in;              /* for flow_solver.c */
    unsigned load_body, call_body;  /* of a function */
    bool is_lasting;                /* created during the load */
    struct kw_flow_set field_nodes; /* pairs of a field and its node */
};

enum kw_flow_operation {
    KW_FLOW_NEW,    /* node `to` gets the object `from` */
    KW_FLOW_GLOBAL, /* node `to` gets the global with the name `field` */
    KW_FLOW_COPY,   /* node `to` gets node `from` */
    KW_FLOW_FILTER, /* likewise, without its tables */
    KW_FLOW_GET,    /* node `to` gets the `field` of node `from` */
    KW_FLOW_SET,    /* the `field` of node `to` gets node `from` */
    KW_FLOW_CALL,   /* the results from node `to` on get those of calling node `from` */
    KW_FLOW_METHOD, /* likewise, and `field` is its name, which may be that of a string's method */
    KW_FLOW_READ,   /* of the lasting variable `from` */
    KW_FLOW_WRITE,  /* of the lasting variable `to` */
    KW_FLOW_LAZY,   /* runs the body `to`, unless it has run before */
    KW_FLOW_RETURN, /* its body can end here */
};

struct kw_flow_event {
    enum kw_flow_operation operation;
    unsigned to, from, field;
    unsigned first_argument, argument_count; /* values */
    unsigned body, line;
    enum kw_flow_literal literal; /* that a write assigns */
    unsigned previous; /* the last write, call or initialization in its body that has certainly run before it */

    /* What the solver finds. */
    struct kw_flow_set callees; /* bodies */
    struct kw_flow_set changed; /* objects */
    unsigned created;           /* the object that a built-in function returns */
    bool is_impure;             /* it calls a command, or gets a time or a random number */
};

struct kw_flow_graph {
    /* Owned arrays of the structs above. `fields` has struct kw_arg, and `nodes` has struct kw_flow_set of objects. */
    struct kw_str variables, values, bodies, objects, events, fields, nodes;
    struct kw_flow_set callbacks; /* the bodies of the registered functions */
    size_t steps;
    bool is_invalid; /* the text is not Lua */
};

#define KW_FLOW_COUNT(array, type) ((unsigned)((array).len / sizeof(type)))

static inline struct kw_flow_variable *kw_flow_graph_variable(const struct kw_flow_graph *graph, unsigned index) {
    return (struct kw_flow_variable *)graph->variables.data + index;
}

static inline struct kw_flow_body *kw_flow_graph_body(const struct kw_flow_graph *graph, unsigned index) {
    return (struct kw_flow_body *)graph->bodies.data + index;
}

static inline struct kw_flow_object *kw_flow_graph_object(const struct kw_flow_graph *graph, unsigned index) {
    return (struct kw_flow_object *)graph->objects.data + index;
}

static inline struct kw_flow_event *kw_flow_graph_event(const struct kw_flow_graph *graph, unsigned index) {
    return (struct kw_flow_event *)graph->events.data + index;
}

static inline struct kw_flow_set *kw_flow_graph_node(const struct kw_flow_graph *graph, unsigned index) {
    return (struct kw_flow_set *)graph->nodes.data + index;
}

/* Returns true once the analysis has taken too long. Its results are then incomplete. A step is about a comparison. */
static inline bool kw_flow_graph_is_exhausted(const struct kw_flow_graph *graph) {
    enum { STEPS_MAX = 40 * 1000 * 1000 };
    return graph->steps > STEPS_MAX;
}

/*
 * Parses the code, which may be any bytes, and must outlive the graph. Body 1 is its top level. `ordinary` has the
 * offsets of statements that look like a lazy initialization, but are none.
 */
void kw_flow_graph_init(struct kw_flow_graph *graph, struct kw_arg code, const struct kw_flow_set *ordinary);
void kw_flow_graph_deinit(struct kw_flow_graph *graph);

/* These return the index of the new item, or of the first of `count` nodes. */
unsigned kw_flow_graph_add_nodes(struct kw_flow_graph *graph, unsigned count);
unsigned kw_flow_graph_add_object(struct kw_flow_graph *graph, struct kw_flow_object object);
/* Returns the number of the field with this name, which is borrowed. */
unsigned kw_flow_graph_field(struct kw_flow_graph *graph, struct kw_arg name);

bool kw_flow_graph_set_has(const struct kw_flow_set *set, unsigned item);
/* Appends the item, even if the set has it. */
void kw_flow_graph_set_append(struct kw_flow_set *set, unsigned item);
