/*
 * The rules of families in Lua, for the scripts of clients. The functions do what fits(), fits_stored() and their
 * callers in family.c do. A row of R is {before, tag or false, after, open, tags, sure}; sure: no family before it has
 * such names. They have no line breaks: they stand in the first line of a script.
 *
 * Most names of a script have the same tag. So A is how the last one began, up to what stands behind its tag, and H the
 * same of its stored name: other names that begin with A need no second look.
 */
#include <ctype.h>
#include <string.h>

#include "cluster/names/family_internal.h"

static const char functions[] =
    "} local s,f,b=string.sub,string.find,string.byte "
    /* where the text behind the tag begins, searched from i on; z is that text */
    "local function e(k,z,i) if z=='' then return #k+1 end return f(k,s(z,1,1),i,true) or 0 end "
    "local function h(k,r,i) local z=r[3] return s(k,i,i+#z-1)==z and (r[4] or #k==i+#z-1) end "
    /* the number of the family that a name fits, and the stored name */
    "local A,H,I,l local function w(k) if A and s(k,1,l)==A then return I,H..s(k,l+1),true end "
    "for i=1,#R do local r=R[i] local a,t=r[1],r[2] local n=#a if s(k,1,n)==a then local j "
    "if t then j=s(k,n+1,n+#t)==t and n+#t+1 or 0 else j=e(k,r[3],n+1) end "
    "if j>(t and n or n+1) and (t or b(k,n+1)~=125) and h(k,r,j) then "
    "if not r[5] then return i,k end local x=a..'{'..s(k,n+1,j-1)..'}' "
    "if r[6] and r[4] and (t or r[3]~='') then I=i l=j+#r[3]-1 A=s(k,1,l) H=x..r[3] end "
    "return i,x..s(k,j),r[6] end end end end "
    /* the name of a stored one, which has to lead back to it; no family stands before the first */
    "local function u(k) for i=1,#R do local r=R[i] local a,t=r[1],r[2] local n=#a "
    "if r[5] and s(k,1,n)==a and b(k,n+1)==123 then local j "
    "if t then j=s(k,n+2,n+#t+1)==t and n+#t+3 or 0 else j=e(k,r[3],n+2) end "
    "if j>n+3 and b(k,j-1)==125 and (t or b(k,n+2)~=125) and h(k,r,j) then "
    "local c=a..s(k,n+2,j-2)..s(k,j) if i==1 or w(c)==i then return c end end end end return k end "
    "return function(k) local y=type(k) if y=='number' then k=string.format('%.17g',k) elseif y~='string' then "
    "return k end local i,x,q=w(k) if q then return x end x=x or k "
    "if u(x)~=k then error('the key '..k..' cannot be used: a key of a family is stored under this name') end "
    "return x end,u end)()";

/* As a string of Lua. Whatever might end it, or look like code, is written as a number. */
static void put_text(struct kw_str *out, const struct kw_piece *text) {
    kw_str_append(out, "'", 1);
    for (size_t i = 0; i < text->len; i++) {
        unsigned char byte = (unsigned char)text->data[i];
        if (isalnum(byte) || byte == ':' || byte == '-' || byte == '_')
            kw_str_append(out, &text->data[i], 1);
        else
            kw_str_printf(out, "\\%03u", byte);
    }
    kw_str_append(out, "'", 1);
}

/* Whether no name can begin as this family's and as that of an earlier one. */
static bool is_sure(const struct kw_family *list, size_t family) {
    const struct kw_piece *own = &list[family].before;
    for (size_t i = 0; i < family; i++) {
        const struct kw_piece *other = &list[i].before;
        if (memcmp(own->data, other->data, own->len < other->len ? own->len : other->len) == 0) return false;
    }
    return true;
}

void kw_family_put_lua(const struct kw_family *list, size_t count, struct kw_str *out) {
    kw_str_append_text(out, "(function() local R={");
    for (size_t i = 0; i < count; i++) {
        const struct kw_family *family = &list[i];
        kw_str_append(out, "{", 1);
        put_text(out, &family->before);
        kw_str_append(out, ",", 1);
        if (family->any)
            kw_str_append_text(out, "false");
        else
            put_text(out, &family->tag);
        kw_str_append(out, ",", 1);
        put_text(out, &family->after);
        kw_str_printf(out, ",%s,%s,%s},", family->open ? "true" : "false", family->tags ? "true" : "false",
                      is_sure(list, i) ? "true" : "false");
    }
    kw_str_append(out, functions, sizeof(functions) - 1);
    kw_str_append(out, "", 1); /* a C string */
}
