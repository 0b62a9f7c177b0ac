/* Prints the addresses of a name. The suite links it with musl. */
#include <netdb.h>
#include <stdio.h>

int main(int count, char **arguments)
{
	struct addrinfo hints = { .ai_socktype = SOCK_STREAM }, *found;
	char text[64];

	if (count != 2 || getaddrinfo(arguments[1], NULL, &hints, &found))
		return 1;
	for (; found; found = found->ai_next)
		if (!getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof(text), NULL, 0, NI_NUMERICHOST))
			puts(text);
	return 0;
}
