/* Panics abort, so heddle-cni needs no tables for unwinding. Those of the precompiled standard library are a twelfth of its size. */
SECTIONS { /DISCARD/ : { EXCLUDE_FILE(*crtbegin*.o *crtend*.o) *(.eh_frame .gcc_except_table .gcc_except_table.*) } } INSERT BEFORE .text;
